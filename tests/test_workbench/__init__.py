"""Tests for tests/workbench. The folders mirror its packages."""
