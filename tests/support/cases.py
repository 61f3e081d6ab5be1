"""Seeded runs of the example nodes in tests/nodes, with and without their bugs."""

FIVE = "--node-count 5 --time-limit 10 --rate 20 --latency 10"
ALONE = f"{FIVE} --node-count 1 --concurrency 5"
READ_COMMITTED = f"{FIVE} --consistency-models read-committed"
PARTITIONS = "--nemesis partition --nemesis-interval 2"
CORRECT = [  # workload, node, options
    ("echo", "echo.py", FIVE),
    ("lin-kv", "lin_kv_proxy.py", FIVE),
    ("lin-kv", "../learn/simple_raft.py", FIVE),
    ("unique-ids", "unique_ids.py", FIVE),
    ("broadcast", "broadcast.py", FIVE),
    ("g-set", "g_set.py", FIVE),
    ("g-counter", "pn_counter.py", FIVE),
    ("g-counter", "counter.py", FIVE),
    ("pn-counter", "pn_counter.py", FIVE),
    ("kafka", "kafka.py", FIVE),
    ("txn-list-append", "txn.py", ALONE),
    ("txn-rw-register", "txn.py", f"{READ_COMMITTED} --availability total"),
]
BUGGY = [  # workload, node, bug, options
    ("echo", "echo.py", "late", FIVE),
    ("lin-kv", "lin_kv_proxy.py", "seq-kv", FIVE),
    ("unique-ids", "unique_ids.py", "duplicate", FIVE),
    ("broadcast", "broadcast.py", "no-gossip", FIVE),
    ("broadcast", "broadcast.py", "no-retry", f"{FIVE} {PARTITIONS}"),
    ("g-set", "g_set.py", "no-merge", FIVE),
    ("g-counter", "pn_counter.py", "twice", FIVE),
    ("g-counter", "counter.py", "blind", FIVE),
    ("pn-counter", "pn_counter.py", "no-merge", FIVE),
    ("kafka", "kafka.py", "lose", FIVE),
    ("kafka", "kafka.py", "reuse", FIVE),
    ("kafka", "kafka.py", "skip", FIVE),
    ("txn-list-append", "txn.py", "dirty", ALONE),
    ("txn-list-append", "txn.py", "lost", ALONE),
    ("txn-list-append", "txn.py", "stale", ALONE),
    ("txn-rw-register", "txn.py", "dirty", READ_COMMITTED),
    ("txn-rw-register", "txn.py", "stale", ALONE),
]
