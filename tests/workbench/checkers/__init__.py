"""Checkers: pure functions from a history to a Verdict.

They reimplement the checkers of Maelstrom, Jepsen, Knossos and Elle; see the README's credits.

Each workload has a module with a function `check(history, ...)`. That function needs nothing but
the history, so `./maelstrom check` can also check histories that other tools recorded.

    module            workloads               original
    echo              echo                    maelstrom.workload.echo
    unique_ids        unique-ids              jepsen.checker/unique-ids
    set_full          broadcast, g-set        jepsen.checker/set-full
    counter           g-counter, pn-counter   maelstrom.workload.pn-counter
    kafka             kafka                   jepsen.tests.kafka
    linearizable      lin-kv                  Knossos
    elle.list_append  txn-list-append         elle.list-append
    elle.rw_register  txn-rw-register         elle.rw-register

The other modules:

    overall   combines the workload's verdict with statistics and errors into the verdict of a run
    raft      checks Raft's invariants against the messages between nodes
    clojure   Clojure's sort order and hash order, on which some of Jepsen's results depend

The reimplementations keep the quirks of the originals so that the verdicts agree. An anomaly that
the original misses is reported as a warning, which does not affect the verdict. The few cases in
which verdicts deliberately differ are listed in the workbench's README.
"""
