"""Tests of the workbench, in the same layout."""
