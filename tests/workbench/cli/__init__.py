"""The `./maelstrom` command line.

`main.py` dispatches to one module per command: `test.py`, `conformance.py`, `check.py`, `report.py`
and `serve.py`. `flags.py` defines the flags of `test`; the other commands have only a few and
define their own.
"""
