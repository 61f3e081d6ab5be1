"""Diagnostics for protocol violations, and for events that stop a run."""

from __future__ import annotations

from pathlib import Path

from workbench.model.finding import Code
from workbench.model.tracebacks import NODE_PY
from workbench.report.diagnostics.template import Template, case

ONE_PER_LINE = "Print one message per line on stdout, and everything else on stderr."
LOCK_OUTPUT = (
    "If several threads print, hold one lock while writing each message and its newline. "
    "Otherwise two messages can share a line, with an empty line after them."
)
USE_TIMERS = (
    'Use node.after or node.every for delayed work, and @node.on("type", blocking=True) for a '
    "handler that needs to wait. Alternatively, run without --simulate."
)
CRLF_HINT = (
    "The #! line ends in CRLF, so the CR becomes part of the interpreter's name. Convert the line "
    "endings: perl -pi -e 's/\\r$//' {program:shell}"
)
FIELD_TYPES = {"src": "a string", "dest": "a string", "body": "an object", "id": "an integer"}
INTERPRETERS = {".js": "node", ".rb": "ruby"}  # by a script's suffix

# Hints for common mistakes, keyed by finding code and then by a regex that is matched against the
# node's output. The first match overrides the template's hint.
OUTPUT_HINTS: dict[Code, dict[str, str]] = {
    "invalid-json": {
        r"^\s*\{'": "JSON requires double quotes. In Python, print json.dumps(message).",
        r"^\s*\ufeff": "Remove the byte order mark at the start of the line.",
    },
    "node-exited": {
        r"No module named 'node'": "Set PYTHONPATH={node_py.parent:shell}, or link node.py "
        "next to the program:\nln -s {node_py:shell} {program_dir:shell}",
        r"env: .*(\r|\\r)": CRLF_HINT,
        # env searches the PATH only for a name without a slash.
        r"(?m)(^|/)env: (can't execute )?[^/\s]+: No such file": "Install the program that env "
        "could not find, or add its folder to the PATH.",
        r"No such file or directory|Unable to access jarfile|Cannot find module": "As in "
        "Maelstrom, nodes run in the system's temporary directory. Use absolute paths.",
    },
    "cannot-start": {r"^#!.*\r\n": CRLF_HINT},
}

TEMPLATES: dict[Code, Template] = {
    # Protocol violations
    "invalid-json": Template(
        "Protocol violation",
        "{node} printed invalid JSON on stdout ({error}< at character {position}>)",
        ONE_PER_LINE,
        "<{output}>",
        cases={
            "not-a-message": case("{node} printed a line on stdout that is not a JSON object"),
            "empty-line": case(
                "{node} printed an empty line on stdout",
                "Look for a bare print(), or a second newline after a message. " + LOCK_OUTPUT,
            ),
            "truncated": case(
                "{node} printed a line on stdout that ends in the middle of a JSON value",
                "Print each message on a single line, without indentation.",
            ),
            "not-utf8": case(
                "{node} printed invalid UTF-8 on stdout (at byte {position})",
                "Encode messages as UTF-8.",
            ),
            "not-finite": case(
                "{node} printed {number} on stdout, which is not a finite JSON number",
                "JSON cannot represent NaN or infinity. Look for an overflow or a failed "
                "conversion.",
            ),
        },
    ),
    "malformed-message": Template(
        "Protocol violation",
        quote="{output}",
        cases={
            "not-an-object": case("{node} sent a message that is not a JSON object"),
            "missing-fields": case(
                "{node} sent a message without {fields:names}",
                'A message needs "src", "dest" and "body", in lowercase. "type" and "in_reply_to" '
                "belong in the body.",
            ),
            "field-type": case('{node} sent a message whose "{field}" is {value}, not {required}'),
            "extra-fields": case(
                "{node} sent a message with {fields:names} outside its body",
                'A message has only "src", "dest", "body" and an optional "id".',
            ),
            "unknown-source": case(
                '{node} sent a message whose "src" is {value}', 'Set "src" to "{node}".'
            ),
            "unknown-recipient": case(
                "{node} sent a reply to {value}, which is neither a node nor a client",
                'Address each reply to the "src" of the request.',
            ),
            "too-deep": case("{node} sent a message nested more than {limit} levels deep"),
        },
        extra=lambda fields: {"required": FIELD_TYPES.get(fields.details.get("field", ""))},
    ),
    "unknown-destination": Template(
        "Protocol violation",
        "{node} sent a message to {dest}, which does not exist",
        "The nodes and services in this run are {servers:and}.",
        "{output}",
    ),
    "late-reply": Template(
        "Protocol violation",
        hint="Reply to each request once, before it times out. After a late reply, Maelstrom "
        "ignores the node for the rest of the run.",
        quote="{output}",
        cases={
            "timeout": case("{node} replied to {client} after its request had timed out"),
            "unknown-outcome": case(
                "{node} replied to {client} after its operation had ended with an unknown outcome"
            ),
            "init": case(
                "{node} sent a message to {client}, which had disconnected after init",
                'Address each reply to the "src" of the request.',
            ),
        },
    ),
    # Bugs that Maelstrom tolerates
    "contradictory-replies": Template(
        "Contradictory replies",
        "{client} got both a success and a definite error for one request, from {senders:and}",
        "Make sure that each request is executed at most once, and gets a single reply.",
        "{first}\n{second}",
    ),
    "duplicate-reply": Template(
        "Duplicate reply",
        "{client} got two replies to one request, from {senders:and}",
        "Clients ignore it. Make sure that the request was not executed twice.",
        "{first}\n{second}",
    ),
    "malformed-reply": Template(
        "Malformed reply from {node} to {type}",
        hint="<Expected reply: {expected}>",
        quote="{output}",
        cases={
            "no-type": case('the body has no "type"'),
            "wrong-type": case('"type" must be "{expected_type}"'),
            "missing-field": case('"{field}" is missing< (it is misspelled as "{spelling}")>'),
            "extra-fields": case("remove {fields:names} from the body"),
            "not-an-integer": case('"{field}" must be an integer'),
            "not-an-object": case('"{field}" must be an object'),
            "not-a-list": case(
                '"{field}" must be a list',
                "<{is_empty_object}JavaScript serializes a Set as {{}}. Use [...set] instead.>",
            ),
            "not-a-log": case(
                'the messages for key "{field}" must be a list of [offset, message] pairs with '
                "integer offsets"
            ),
            "micro-op": case(
                'each element of "txn" must be {read} or ["{write}", key, value], not {micro_op}'
            ),
            "error-code": case('an error must have an integer "code"'),
        },
    ),
    "trailing-output": Template(
        "Ignored output",
        "{node} printed more text after a message on the same line",
        "End each message with a newline. " + LOCK_OUTPUT,
        "{output}",
    ),
    "wrong-source": Template(
        "Wrong sender",
        "{node} sent a message as {src}, which can bypass network latency and partitions",
        'Set "src" to "{node}". In a reply, set "dest" to the "src" of the request.',
        "{output}",
    ),
    "duplicate-init-ok": Template(
        "Duplicate init_ok",
        "{node} replied to init twice",
        "Check whether your library already replies to init. If the second reply arrives late, "
        "Maelstrom ignores the node for the rest of the run.",
    ),
    "late-reply-after-pause": Template(
        "Late reply after a pause",
        "{node} was paused, and later replied to {client}, which had already disconnected",
        "The workbench allows this. Maelstrom ignores the node for the rest of the run, so its "
        "verdict may differ.",
    ),
    # Aborts
    "node-exited": Template(
        "{node} exited< with status {status}>< on {signal}>",
        "<{error}>< at {location}>",
        "<{is_clean}A node must keep running until it is killed. With node.py, call node.main().>",
        cases={
            "stderr": case("its last lines on stderr were", quote="{output}"),
            "silent": case("it wrote nothing to stderr"),
        },
        extra=lambda fields: {
            "is_clean": fields.details.get("status") == 0,
            "node_py": NODE_PY,
            "program_dir": Path(fields.details.get("program", "")).parent,
        },
    ),
    "cannot-start": Template(
        "Cannot run {program}",
        "{error}",
        cases={
            "no-interpreter": case("its interpreter or dynamic loader does not exist"),
            "no-shebang": case(
                "it is not a binary for this machine, and has no #! line",
                "Start a script with a line such as #!/usr/bin/env {interpreter}, or #!/bin/sh for "
                "a shell script. For a compiled language, pass the binary, or a shell script that "
                "runs it with exec.",
            ),
            "no-constant": case("--constants sets {names:and}, which the program does not define"),
        },
        extra=lambda fields: {
            "interpreter": INTERPRETERS.get(Path(fields.details["program"]).suffix, "python3")
        },
    ),
    "setup-timeout": Template(
        "{node} did not reply to {type} within {timeout:g} s", hint="Expected reply: {expected}"
    ),
    "line-too-long": Template(
        "{node} printed more than {limit:,} bytes on stdout without a newline",
        hint="End each message with a newline.",
    ),
    "cannot-simulate": Template(
        "Cannot simulate {subject}",
        hint="Run without --simulate.",
        cases={
            "not-python": case("it is not a Python program"),
            "no-node-py": case("it does not import node.py"),
            "thread": case("it starts its own thread", USE_TIMERS),
            "sleep": case(
                "it calls time.sleep({seconds:g}) outside a blocking handler", USE_TIMERS
            ),
            "wait": case(
                "it waits for an Event, Condition, Semaphore, Barrier, queue or Future",
                "In a simulation, a blocking handler can wait only for node.sync_rpc, time.sleep "
                "or a threading.Lock. Use those, or run without --simulate.",
            ),
            "lock-timeout": case(
                "it waits for a lock with a timeout, outside a blocking handler", USE_TIMERS
            ),
            "slow-handler": case(
                "{function} at {location} did not return within {seconds:.1f} s",
                "While a handler runs, virtual time stands still and no messages arrive. "
                'If it needs to wait, register it with @node.on("type", blocking=True).',
            ),
            "blocked-handler": case(
                "a blocking handler loops forever, waits while an ordinary handler or a timer "
                "needs its lock, or waits for something other than node.sync_rpc, time.sleep or a "
                "threading.Lock"
            ),
            "message-flood": case(
                "it received more than {limit:,} messages in one second of virtual time",
                "Look for messages that trigger each other endlessly.",
            ),
            "timer-flood": case(
                "its timers fired more than {limit:,} times in one second of virtual time",
                "Use longer intervals in node.every and node.after, and check any that you set "
                "with --constants.",
            ),
        },
        extra=lambda fields: {"subject": fields.fill("<{node}><{program}>") or "the node"},
    ),
    "unknown-operation": Template(
        "Invalid --operations", "{operation} is not a valid operation for {workload}"
    ),
    "write-failed": Template("Cannot write to {file}", "{error}"),
    "deadlock": Template("Deadlock", "every task in the simulation is blocked"),
    "checker-bug": Template("Bug in the workbench", "checking Raft's invariants raised {error}"),
    "interrupted": Template(
        cases={
            "starting": Template("Interrupted by {by} before the first operation"),
            "running": Template(
                "Interrupted by {by} after {after:seconds}",
                "the verdict covers only the operations recorded so far",
            ),
            "analysis": Template(
                "Interrupted by {by} during the analysis", "the history was not checked"
            ),
            "search": Template(
                "Interrupted by {by} during the search", "the test itself had passed"
            ),
        }
    ),
}
