"""The data of a run: options, history, messages, findings and verdict. It does no I/O."""
