"""Diagnostics for protocol violations, and for events that stop a run."""

from __future__ import annotations

from pathlib import Path

from workbench.model.finding import Code
from workbench.report.diagnostics.template import Template, case
from workbench.store.tracebacks import NODE_PY

ONE_PER_LINE = "Print one message per line on stdout, and everything else on stderr."
USE_TIMERS = (
    'Use node.after or node.every for delayed work, and @node.on("type", blocking=True) for a '
    "handler that waits. Or run without --simulate."
)
CRLF_HINT = (
    "The #! line ends in CRLF, so the CR becomes part of the interpreter's name. Convert the line "
    "endings: sed -i 's/\\r$//' {program:shell}"
)
FIELD_TYPES = {"src": "a string", "dest": "a string", "body": "an object", "id": "an integer"}

# Hints for common mistakes, by code and by a pattern in the finding's "output". The first match
# replaces the hint of the template.
OUTPUT_HINTS: dict[Code, dict[str, str]] = {
    "invalid-json": {
        r"^\s*\{'": "JSON requires double quotes. In Python, print json.dumps(message).",
        r"^\s*\ufeff": "Remove the byte order mark. In Python, use utf-8 instead of utf-8-sig.",
        r"^\s*\d{4}[/-]\d\d[/-]\d\d\b": "Write log lines to stderr.",
    },
    "node-exited": {
        r"(?m)bufio.Scanner: token too long$": "Go's bufio.Scanner, which Maelstrom's Go library "
        "uses, cannot read lines longer than 64 KB. Send smaller messages.",
        r"(?m)No module named 'node'$": "Set PYTHONPATH={node_py.parent:shell}, or link node.py "
        "next to the program:\nln -s {node_py:shell} {program_dir:shell}",
        r"env: .*(\r|\\r)": CRLF_HINT,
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
                "Look for a bare print() or a second newline after a message. With npm, use "
                "--silent; with PHP, set display_errors=stderr.",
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
                "Where the workload expects a value from the request, return it unchanged.",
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
                '<Rename "{spelling}" to "{fields[0]}". >'
                '<{has_type}"type" and "in_reply_to" belong in the body.>',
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
                'Send a reply to the "src" of its request.',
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
                'Send a reply to the "src" of its request.',
            ),
        },
    ),
    # Bugs that Maelstrom tolerates
    "malformed-reply": Template(
        "Malformed reply from {node} to {type}",
        hint="<Expected reply: {expected}>",
        quote="{output}",
        cases={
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
        "End each message with a newline.",
        "{output}",
    ),
    "wrong-source": Template(
        "Wrong sender",
        "{node} sent a message as {src}, which can bypass network latency and partitions",
        'Set "src" to "{node}"<{is_swapped} and "dest" to the sender of the request>.',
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
        "{node} had been paused, and replied to {client} after it had disconnected",
        "The workbench allows this. Maelstrom ignores the node for the rest of the run, so its "
        "verdict may differ.",
    ),
    # Aborts
    "node-exited": Template(
        "{node} exited< with status {status}>< on {signal}>",
        "<{error}>< at {location}>",
        "<{is_clean}A node must keep running until it is killed. With node.py, call node.main().\n>"
        "<{file} is in {folder}, but nodes run in {cwd}, as they do in Maelstrom. Use absolute "
        "paths, or first cd {folder:shell}>",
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
                "it is not a binary for this machine, and does not begin with #!",
                "Begin a script with a line such as #!/usr/bin/env {interpreter}, with no byte "
                "order mark before it. For a compiled language, pass the binary, or a shell script "
                "that runs it with exec.",
            ),
            "no-constant": case("--constants sets {names:and}, which the program does not define"),
        },
        extra=lambda fields: {
            "interpreter": "node" if fields.details["program"].endswith(".js") else "python3"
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
            "slow-handler": case(
                "{function} at {location} did not return within {seconds:.1f} s",
                "While a handler runs, the node receives no messages and its clock stands still. "
                'Register a handler that waits with @node.on("type", blocking=True).',
            ),
            "blocked-handler": case(
                "a blocking handler loops forever, or waits for something other than "
                "node.sync_rpc, time.sleep or a threading.Lock"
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
        "Invalid --operations", "{workload} has no operation {operation}"
    ),
    "write-failed": Template("Cannot write to {file}", "{error}"),
    "deadlock": Template("Deadlock", "all tasks in the simulation are waiting for each other"),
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
        }
    ),
}
