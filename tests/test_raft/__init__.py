"""Tests for raft.py. The fixtures live in tools/cluster.py, and are re-exported for scripts."""

from tools.cluster import READ, Single, write
from tools.cluster import RaftCluster as Cluster

__all__ = ["READ", "Cluster", "Single", "write"]
