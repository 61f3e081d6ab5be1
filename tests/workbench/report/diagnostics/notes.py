"""Diagnostics about a run as a whole: failed operations, timeouts and performance."""

from __future__ import annotations

from typing import Any

from workbench.clock import seconds
from workbench.model.finding import Code
from workbench.model.history import shorten
from workbench.model.protocol import ERRORS
from workbench.report.diagnostics.template import Fields, Template, case, percent

MAX_BODY_CHARS = 100
MAX_ROUTE_LINES = 10
MAX_OUTCOMES = 3  # the maximum number of failure kinds that one diagnostic lists
ERROR_NAMES = {str(code): name for code, (name, _) in ERRORS.items()}
OUTCOMES = {
    "timeout": "timed out after {timeout:g} s",
    "malformed": "got a malformed reply",
    "error": "got <{unknown}an >error< {error}>< ({name})>< {text}>",
}
SUGGESTED_ERRORS = ", ".join(
    f"{code} ({name})" for code, (name, definite) in ERRORS.items() if definite and code >= 11
)
UNKNOWN_ERROR_HINT = (
    "<{has_unknown_error}An error code that Maelstrom does not define leaves the outcome unknown. "
    f"If the operation definitely had no effect, use one of: {SUGGESTED_ERRORS}.>"
)
STDIN_LINE = (
    "{node} did not read stdin from {since:seconds} until the timeout at {until:seconds}"
    "<. It had just sent {peer} {request}><{answered}, and {peer} had replied>"
)


def _outcomes(fields: Fields) -> dict[str, Any]:
    """Describes how operations failed: "7 timed out after 1 s, 2 got a malformed reply"."""
    outcomes = fields.details["outcomes"]
    descriptions = []
    listed = []  # the descriptions with their counts
    for count, kind, code, text in outcomes[:MAX_OUTCOMES]:
        description = fields.fill(
            OUTCOMES[kind], error=code, unknown=not code, name=ERROR_NAMES.get(code), text=text
        )
        descriptions.append(description)
        listed.append(f"{count:,} {description}")
    if len(outcomes) > MAX_OUTCOMES:
        listed.append("...")

    listing = ", ".join(listed)
    error_codes = [code for _, kind, code, _ in outcomes if kind == "error" and code != ""]
    return {
        "listed": listing or "none has completed",
        "summary": descriptions[0] if len(outcomes) == 1 else f"did not succeed: {listing}",
        "has_unknown_error": any(code not in ERROR_NAMES for code in error_codes),
    }


def _availability(fields: Fields) -> dict[str, Any]:
    fraction = fields.details["ok_fraction"]
    target = fields.details.get("target") or 1
    share = percent(fraction, target=target if fraction < target else 1)
    return {"share": share, "is_at_target": fraction >= target, **_outcomes(fields)}


def _route(fields: Fields) -> dict[str, Any]:
    """Lists the messages that carried a request, and marks those that were dropped."""
    lines = []
    for message in fields.envelopes:
        body = shorten(message.body, MAX_BODY_CHARS)
        note = f"  ✗ dropped ({message.lost})" if message.lost else ""
        lines.append(f"{seconds(message.sent_at)}  {message.src} → {message.dest}  {body}{note}")
    if len(lines) > MAX_ROUTE_LINES:
        lines[MAX_ROUTE_LINES // 2 : -MAX_ROUTE_LINES // 2] = ["..."]
    return {"route": "\n".join(lines)}


def _receiver(fields: Fields) -> dict[str, Any]:
    """Names the receiver of a message storm, which may be the sender itself."""
    has_other_node = len(set(fields.named["nodes"])) > 1
    return {"receiver": fields.fill("{nodes[1]}") if has_other_node else "itself"}


TEMPLATES: dict[Code, Template] = {
    # The verdict
    "never-ok": Template(
        "No <{type} >operation <{is_running}has >succeeded<{is_running} yet>",
        "{listed}",
        "A valid run needs at least one success for each kind of operation."
        "<\nRequest: {request}\nExpected reply (with example values): {expected}>",
        cases={
            "bad-luck": Template(
                "No <{type} >operation succeeded, possibly by bad luck",
                hint="A valid run needs at least one success for each kind of operation.\n"
                'The clients choose their operations and the "from" of each cas at random, and '
                "these rejections were consistent with the history. Use a higher --time-limit or "
                "--rate.",
            )
        },
        extra=_outcomes,
    ),
    "counterexample": Template(
        "The test itself passed, but the search found a counterexample",
        "{output}",
        "<That trial has {node_count[0]} of the test's {node_count[1]} nodes.\n>"
        "<That trial has a latency of {latency[0]:g} ms ({latency_dist[0]}), whereas the test has "
        "{latency[1]:g} ms ({latency_dist[1]}).>",
        cases={"unknown": Template("The test found no anomaly, but the search did")},
    ),
    "no-majority": Template(
        "No majority",
        "for {duration:seconds} of this {time_limit:g} s test, a partition ({kinds:and}) left no "
        "node able to exchange messages with a majority in both directions",
        "Even a correct Raft implementation cannot elect a leader or commit during that time. "
        "Increase --time-limit, so that the test also has periods in which a majority is "
        "connected.",
    ),
    "no-link-cut": Template(
        "No partition cut any link",
        cases={
            "one-node": case("the cluster has only one node", "Use --node-count 3 or more."),
            "empty": case(
                "the nemesis chose only {kinds:and}, which cannot separate {node_count} nodes",
                "Use --partition-kinds one, which always isolates a node.",
            ),
            "not-started": case(
                "the test ended before one could start",
                "If --nemesis includes corrupt, remove that fault, because it delays the others. "
                "Otherwise, increase --time-limit.",
            ),
        },
    ),
    "stopped-serving": Template(
        "The cluster stopped serving",
        "nothing was served from {start:seconds} to <{end:seconds}><{is_final}the end of the run>. "
        "For at least {fault_free:seconds} of that time< ({longest:seconds} at a stretch)>, no "
        "fault that could stop it was active, and yet none of the {failures:,} operations begun "
        "then succeeded",
        cases={"first": Template("The cluster was slow to start serving")},
    ),
    "low-availability": Template(
        "Only {share} of operations succeeded, which is below --availability"
        "<{is_at_target} once it is rounded to a 32-bit float, as in Maelstrom>",
        "{listed}",
        UNKNOWN_ERROR_HINT,
        extra=_availability,
    ),
    "many-failures": Template(
        "{failures:,} of {total:,} operations {summary}", hint=UNKNOWN_ERROR_HINT, extra=_outcomes
    ),
    "failed-result": Template("Not valid according to results.edn", "<{part} >{{{entries}}}"),
    "strict-mode": Template("The run failed because --strict treats warnings as errors"),
    "more-findings": Template("See results.edn for more anomalies"),
    # The nodes
    "node-error": Template(
        "{nodes:and} logged an error< at {location}>", "{error}", "See node-logs/{node}.log."
    ),
    "request-never-ok": Template(
        'No "{type}" request succeeded',
        "{listed}",
        cases={
            "gap": Template(
                'No "{type}" request among the saved messages succeeded',
                hint="The run had too many messages to save those between {start:seconds} and "
                "{end:seconds}.",
            )
        },
        extra=_outcomes,
    ),
    "isolated-nodes": Template(
        "The nodes did not communicate", "they exchanged no messages and shared no service"
    ),
    "message-storm": Template(
        "Message storm",
        "the nodes sent {per_op:,.0f} messages per operation; the most frequent one, from "
        "{node} to {nodes[1]}, was sent {times:,} times",
        quote="{output}",
        cases={
            "forwarded": case(
                "{node} sent the same message to {receiver} {times:,} times, and it contains a "
                "client's {type} request",
                "If the nodes keep forwarding that request because none can serve it yet, queue it "
                "or reply with error 11.",
            )
        },
        extra=_receiver,
    ),
    "unsupported-request": Template(
        "Unsupported request",
        cases={
            "service": case(
                '{node} sent "{type}" to {receiver}, which ignores requests of that type',
                "{receiver} supports {supported:names}.",
            ),
            "node": case(
                '{node} sent "{type}" to {receiver}, which replied with error 10 (not-supported)',
                quote="<{messages[1]}>",
            ),
        },
    ),
    "cas-type-mismatch": Template(
        "Type mismatch",
        "{node} sent {service} a cas from {expected}, but the stored value is {actual}",
        "A string never equals a number.",
    ),
    # Requests without a reply
    "silent-nodes": Template(
        "{nodes:and} never replied to an operation",
        cases={"one-type": Template('Every "{type}" request to {nodes:and} timed out')},
    ),
    "unanswered-request": Template(
        "Example of a timeout",
        "these messages contain {client}'s {type} or reply to it",
        quote="{route}",
        cases={
            "delivered": case("", "The last one reached {node}. See node-logs/{node}.log."),
            "undelivered": case("", "The last one did not reach {node} in time."),
            "late": case("", "The reply reached {client} too late."),
        },
        extra=_route,
    ),
    "message-before-init": Template(
        "Message before init",
        "{node} received a message from {sender} before its own init",
        "This also happens in Maelstrom. If the node cannot handle such messages, queue or ignore "
        "them until init arrives.",
        "<{messages[0]}>",
    ),
    "misaddressed-reply": Template(
        "Misaddressed reply",
        hint='<Rename "{spelling}" to "in_reply_to". >A reply must repeat the "msg_id" of its '
        "request, here the integer {expected}.",
        quote="<{messages[0]}>",
        cases={
            "no-id": case('{node} sent {client} a message without "in_reply_to"'),
            "wrong-id": case('{node} sent {client} a message whose "in_reply_to" is {actual}'),
            "to-itself": case(
                "{node} sent the reply for {client} to itself",
                'Set "dest" to the "src" of the request.',
            ),
        },
    ),
    "stdout-stuck": Template(
        "Request to {node} timed out",
        cases={
            "no-newline": case(
                "at that time, the node's output on stdout did not end in a newline",
                "End each message with a newline. If the node already does, it may have been in "
                "the middle of writing one, and then the cause is elsewhere.",
                "{output}",
            ),
            "closed": case(
                "the node closed its stdout", "Keep stdout open for as long as the node runs."
            ),
            "silent": case(
                "the node printed nothing on stdout after init",
                "<{is_log_clean}Reply to init, and flush stdout after each message. Python: "
                "print(text, flush=True); Go: writer.Flush(); Java: out.flush(); Ruby: "
                "$stdout.sync = true; Perl: $| = 1; C: fflush(stdout).>",
            ),
        },
    ),
    "stdin-unread": Template(
        "Request to {node} timed out",
        "the node was not reading its input",
        quote="{lines}",
        cases={
            "waiting": case(
                "", "<{is_log_clean}A node must keep reading stdin while it waits for a reply.>"
            ),
            "starting": case(
                "",
                "<{is_log_clean}If the node is still starting, make it start faster or run fewer "
                "nodes.>",
            ),
        },
        extra=lambda fields: {
            "lines": "\n".join(fields.fill(STDIN_LINE, **link) for link in fields.details["chain"])
        },
    ),
    "stalled-handler": Template(
        "Request to {node} timed out",
        "the node received a reply from {peer} at {received_at:seconds}, and sent nothing until "
        "the timeout at {until:seconds}",
        "<{is_log_clean}Reply to the {type}. If the handler is still waiting, make sure that the "
        "node keeps processing its input meanwhile.>",
        "<Request: {messages[0]}\nLast message from {node}: {messages[1]}\n"
        "Reply from {peer}: {messages[2]}>",
    ),
    "node-unavailable": Template(
        "Request to {node} timed out",
        quote="<{messages[0]}>",
        cases={
            "down": case("the node was down"),
            "undelivered": case("the request was still in flight"),
            "silent": case(
                "the node was silent for {duration:seconds} from {start:seconds}, and then carried "
                "on"
            ),
            "killed": case("the node was killed at {stopped_at:seconds}, before it replied"),
            "paused": case("the node was paused at {stopped_at:seconds}, before it replied"),
        },
    ),
    # Performance
    "challenge-goals": Template(
        cases={
            "met": Template("Met the goals of challenge {challenge}"),
            "missed": Template(
                "Missed the goals of challenge {challenge}",
                quote="<{per_op[0]:,.1f} messages per operation (must be below {per_op[1]:,})\n>"
                "<median latency {median[0]:,} ms (must be below {median[1]:,})\n>"
                "<maximum latency {maximum[0]:,} ms (must be below {maximum[1]:,})>",
                hint="<{depends_on_machine}A busy machine adds latency, so repeat the run on an "
                "idle one.>",
            ),
        }
    ),
    "missed-rate": Template(
        "The clients could not sustain --rate {rate:,g}",
        "they reached {reached:,.1f} operations per second<, and {timeouts:,} timed out>",
    ),
    "zero-rate": Template("The clients sent no requests, because --rate is 0"),
}
