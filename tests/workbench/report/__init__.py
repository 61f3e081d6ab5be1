"""Everything that the user reads: diagnostics, traces, the console and the HTML report."""
