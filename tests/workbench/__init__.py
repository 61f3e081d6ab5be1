"""An implementation of Maelstrom in pure Python. See tests/README.md for the code layout."""
