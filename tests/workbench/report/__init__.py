"""Produces all user-facing output.

console      log lines and the progress line, while a test runs
summary      the table and the findings that are printed after it
diagnostics  the wording of each finding
witness      the operations and messages that prove a failure
selection    further messages that help to explain a failure
trace        the selected messages, formatted as text
roles        each node's Raft role over time, from its log
drawing      SVG drawings of anomalies
html         report.html
"""
