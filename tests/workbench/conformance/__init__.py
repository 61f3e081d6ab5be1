"""Conformance tests: checks a Raft against the paper, one rule at a time.

Most mistakes in a Raft need several leaders in turn before a client sees them, so random tests of a
cluster miss them. But each breaks one rule, which a single node shows in a few messages. So a test
starts one node, n1, and plays the part of its peers and its clients.

    rules        the tests; start here
    script       the steps that a test is written in
    peers        the node, and the peers and clients around it
    adapter      translates the messages of a node that does not use the tutorial's
    dialect      what varies between implementations: indexes, entries and timeouts
    transcript   the messages of a failed test, as text
    runner       runs the tests side by side, and repeats those that do not pass

A correct Raft must never fail. So a test sends only what a real cluster could send, and allows for
a no-op, pipelining, one entry in each message, ReadIndex, leader stickiness, a leader that steps
down without a majority, and threads that reorder their work.
"""
