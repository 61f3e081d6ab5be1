"""Tests for raft.py. This package re-exports the main fixtures from tools/cluster.py."""

from tools.cluster import READ, Single, write
from tools.cluster import RaftCluster as Cluster

__all__ = ["READ", "Cluster", "Single", "write"]
