"""Tests for tests/tools."""
