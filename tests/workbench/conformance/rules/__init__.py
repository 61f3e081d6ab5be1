"""The rules of Raft, each as a test of one node. Section numbers refer to the Raft paper.

The node under test is n1, and the test plays its peers n2, n3, ... and its clients. A test's
docstring states its rule, and any further paragraph is a hint. `script.py` has the steps. A log is
written as the terms of its entries: [100, 100, 200] has three. Terms are far apart, because n1 may
start elections of its own in between.

Each test belongs to the chapter of the tutorial after which its rule can be seen, and each chapter
has a module. The tests go from basic to subtle, because one bug can fail several, and only the
first failure is shown in full.
"""

from workbench.conformance.rules import committing, crashes, election, replication
from workbench.conformance.rules.rule import DEFINED, Rule

__all__ = ["CHAPTERS", "RULES", "Rule", "committing", "crashes", "election", "replication"]

CHAPTERS = {2: "leader election", 3: "replication", 4: "committing", 5: "surviving a crash"}
RULES = sorted(DEFINED, key=lambda rule: rule.chapter)  # whichever module is imported first
