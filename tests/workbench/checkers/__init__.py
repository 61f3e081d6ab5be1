"""Checkers of histories, one file for each property.

Each has `check(history, ...)`, which returns a Verdict. A checker needs only a history, so
`./maelstrom check` can run it on any recorded one.

    linearizable    lin-kv
    unique_ids      unique-ids
    set_full        broadcast and g-set
    counter         g-counter and pn-counter
    kafka           kafka; kafka_log reads the history
    list_append     txn-list-append, after Elle's list-append
    rw_register     txn-rw-register, after Elle's rw-register

The checkers of transactions share elle (verdict and explanations), cycles (search), consistency
(models) and transactions (reading a history). clojure has the rules for comparing values.
"""
