"""`make model`: a model of raft.py for the model checker Spin, and the script that checks it."""
