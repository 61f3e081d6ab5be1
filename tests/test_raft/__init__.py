"""Tests for raft.py. The fixtures live in tools/cluster.py, and are re-exported for scripts."""

from tools.cluster import READ, Cluster, Single, write

__all__ = ["READ", "Cluster", "Single", "write"]
