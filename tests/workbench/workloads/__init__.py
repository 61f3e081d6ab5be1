"""Workloads. Each defines the operations that clients generate, their requests, and a checker.

`workload.py` defines the base class, and `txn.py` the base of the two transactional workloads.
Every other module defines one workload and is discovered automatically. Each such module's
docstring is the text of `./maelstrom test -w NAME --help`.
"""

from __future__ import annotations

import importlib
import inspect
import pkgutil
import random
import re
import sys
from collections.abc import Iterator, Mapping, Sequence

from workbench.checkers.overall import qualify
from workbench.model.history import HistoryError, Op, client_events, completed_operations
from workbench.model.options import Options, Settings
from workbench.model.protocol import Body
from workbench.model.verdict import Verdict
from workbench.workloads.workload import Workload

MAX_SAMPLE_EVENTS = 1000  # how much of a history is read to detect its workload
PROTOCOL_HELP = """\
The examples above are message bodies, without msg_id and in_reply_to. Each
request is followed by its reply. A complete message is one line of JSON on stdin
or stdout. For example, every node first receives an init request:

    {"src": "c0", "dest": "n1", "body": {"type": "init", "msg_id": 1, "node_id": "n1", \
"node_ids": ["n1", "n2"]}}
    {"src": "n1", "dest": "c0", "body": {"type": "init_ok", "in_reply_to": 1}}

A reply's in_reply_to is the msg_id of its request. A node that cannot serve a
request may reply {"type": "error", "code": 11, "text": "why"}. Code 11 guarantees
that the request had no effect. Use code 13 if it may have had one.
"""
SERVICE_HELP = """\
Nodes may store data in the SERVICE service. Send it requests as you would to
another node:

    {"src": "n1", "dest": "SERVICE", "body": {"type": "read", "key": "x", "msg_id": 7}}
    {"src": "SERVICE", "dest": "n1", "body": {"type": "read_ok", "value": 3, "in_reply_to": 7}}

    {"type": "write", "key": "x", "value": 3}
    {"type": "write_ok"}

    {"type": "cas", "key": "x", "from": 3, "to": 4, "create_if_not_exists": true}
    {"type": "cas_ok"}

cas (compare-and-set) writes only if the current value is `from`. Otherwise it
returns error 22: read the key again and retry. Error 20 means that the key does
not exist; with create_if_not_exists, cas creates it instead. lin-kv always returns
the latest value. seq-kv may return a stale one; to force a fresh read, a node can
first write an increasing number to a key of its own. seq-kv may also run a cas
that changes nothing on a stale value, so a successful cas from 3 to 3 does not
prove that a read was fresh.
"""


def _discover() -> Iterator[type[Workload]]:
    """Yields each Workload subclass in this package that has a name."""
    for module_info in pkgutil.iter_modules(__path__):
        module = importlib.import_module(f"{__name__}.{module_info.name}")
        for _, member in inspect.getmembers(module, inspect.isclass):
            is_defined_here = member.__module__ == module.__name__
            if is_defined_here and issubclass(member, Workload) and hasattr(member, "name"):
                yield member


WORKLOADS: Mapping[str, type[Workload]] = {workload.name: workload for workload in _discover()}


def workload_of(options: Options) -> type[Workload]:
    return WORKLOADS[options.workload]


def matching_workloads(ops: Sequence[Op]) -> list[str]:
    """Returns the names of the workloads that could have produced the start of a history."""
    sample = client_events(ops[:MAX_SAMPLE_EVENTS])
    return [name for name, workload in WORKLOADS.items() if all(map(workload.matches, sample))]


def client_timeout(options: Options) -> float:
    """Returns how long a client waits for a reply, in seconds."""
    return workload_of(options).timeout or max(1.0, 10 * options.latency / 1000)


def description(name: str) -> str:
    """Returns a workload's help text."""
    workload = WORKLOADS[name]
    sections = [sys.modules[workload.__module__].__doc__ or name, PROTOCOL_HELP]
    if workload.service:
        sections.append(SERVICE_HELP.replace("SERVICE", workload.service))
    return "\n".join(sections)


def expected_reply(request: Body, name: str = "") -> str:
    """Returns an example reply to `request` as JSON, taken from the named workload's help text."""
    type = f"{request['type']}_ok"
    text = description(name) if name else ""
    example = re.search(rf'^ +{{"type": "{re.escape(type)}"(, .*)}}$', text, re.MULTILINE)
    fields = example[1] if example else ""
    return f'{{"type": "{type}"{fields}, "in_reply_to": {request["msg_id"]}}}'


def check_history(
    name: str, ops: Sequence[Op], settings: Settings | None = None, stopped_early: bool = False
) -> Verdict:
    """Runs the named workload's checker. Raises HistoryError if the history does not fit it.

    Pass `stopped_early=True` if the run ended before its final reads.
    """
    workload = WORKLOADS[name](random.Random(), settings or Settings())
    kinds = dict.fromkeys(op.f for op in client_events(ops))
    if unsupported := ", ".join(f for f in kinds if not workload.supports(f)):
        raise HistoryError(f"the workload {name} has no operation {unsupported}")

    completions = [operation.completion for operation in completed_operations(ops)]
    lacks_final_reads = stopped_early and workload.final_operation is not None
    return qualify(workload.check(ops), completions, lacks_final_reads)
