"""Reads and writes the files of a run.

As in Jepsen, each run gets a folder store/<workload>/<time>/. The links store/latest,
store/current and store/<workload>/latest point to the newest. A run has these files:

    history.edn, history.txt   the history (see `store.history`)
    results.edn                the checkers' results
    jepsen.log                 the command and the console output
    node-logs/<node>.log       each node's stderr (see `store.node_log`)
    messages.jsonl             the journal (see `model.journal`)
    metadata.json              the options and `Metadata`

`run_files` creates the folder, and writes and reads a whole run.
"""
