"""Raft's rules, judged from the messages of a run. Sections and figures are those of the paper.

    traffic           reads the messages
    progress          rules without which a cluster stands still, or loses its leader
    safety            replays the run for the rules without which a client may get a wrong answer:
      knowledge       what each node may know
      elections       one vote in a term, and one leader with a majority
      leader_logs     logs are equal up to an entry that they share
      follower_logs   a node keeps its entries, and votes only for a log that is up to date
      commits         a client hears of success only when its entry is committed
      reads           a read finds the writes that are done

No right Raft may be accused, however it counts, and whatever else it does. Therefore:

- It is judged only if its messages are those of Maelstrom's tutorial, with the same fields. So it
  has no groups of nodes, pre-votes or relays: they need more.
- Only what was said proves something, and not what was not said. A node is certain to be a voter if
  it asks for votes, and may have told its leader of all that it got from it.
- Indices of different fields are compared only if the run shows how they differ. An entry is
  committed when a client is told that its operation is done.
"""

from __future__ import annotations

from collections.abc import Iterator

from workbench.checkers.raft import progress, safety, traffic
from workbench.model.finding import Finding
from workbench.model.record import Record


def check(record: Record, checks_reads: bool = True) -> Iterator[Finding]:
    """Yields a warning for the first violation only, because later ones may follow from it.

    Also yields a note if a node waits unusually long before it campaigns, or if the messages
    differ from the tutorial's and cannot be checked.
    """
    try:
        messages = traffic.read(record)
    except traffic.Foreign as error:
        yield error.finding
        return
    violations = [
        *safety.violations(record, messages, checks_reads),
        *progress.violations(record, messages),
    ]
    yield from sorted(violations, key=lambda finding: finding.time or 0)[:1]
    yield from progress.long_wait(record, messages)
