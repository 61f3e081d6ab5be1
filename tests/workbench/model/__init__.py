"""The data types of a run: options, history, messages, findings and verdict. No I/O."""
