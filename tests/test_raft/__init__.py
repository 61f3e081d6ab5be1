"""Tests of raft.py. `cluster` has their fixtures."""

from tools.cluster import READ, Cluster, Single, write

__all__ = ["READ", "Cluster", "Single", "write"]
