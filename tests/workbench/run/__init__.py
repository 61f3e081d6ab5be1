"""The first step: runs a test. `test` has its phases in order, and `record` holds its data."""
