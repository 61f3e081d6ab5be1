"""The workloads, one file each. Nothing outside of a workload's file knows it by its name."""

from __future__ import annotations

import importlib
import pkgutil
import random
import re
import sys
from abc import ABCMeta
from collections.abc import Iterator, Mapping, Sequence

from workbench.checkers.overall import history_verdict, run_verdict
from workbench.model.history import Op, clients
from workbench.model.options import Options, Settings
from workbench.model.protocol import Body
from workbench.model.record import Record
from workbench.model.verdict import Verdict
from workbench.workloads.workload import Workload


def _find_workloads() -> Iterator[type[Workload]]:
    """Yields each workload class with a name that a module of this package defines."""
    for module_info in pkgutil.iter_modules(__path__):
        module = importlib.import_module(f"{__name__}.{module_info.name}")
        for member in vars(module).values():
            # Not isinstance: in Python 3.10 it takes dict[str, int] for a class, too.
            if type(member) is not ABCMeta or member.__module__ != module.__name__:
                continue
            if issubclass(member, Workload) and hasattr(member, "name"):
                yield member


# By the argument of -w.
WORKLOADS: Mapping[str, type[Workload]] = {each.name: each for each in _find_workloads()}
MAX_SAMPLE_EVENTS = 1000  # how much of a history is read to guess its workload
MESSAGES_HELP = """\
Each request above is followed by its reply. These are the bodies of messages,
without msg_id and in_reply_to. A whole message is one line on stdin or stdout.
For example, this is the first request to a node, and its reply:

    {"src": "c0", "dest": "n1", "body": {"type": "init", "msg_id": 1, "node_id": "n1", \
"node_ids": ["n1", "n2"]}}
    {"src": "n1", "dest": "c0", "body": {"type": "init_ok", "in_reply_to": 1}}

A reply's in_reply_to is the msg_id of its request. A node that cannot serve a
request may reply {"type": "error", "code": 11, "text": "why"}. Code 11 promises
that nothing was done. Code 13 leaves that open.
"""
SERVICE_HELP = """\
Nodes may keep data in the service SERVICE. A node calls it like another node, and
it answers with an in_reply_to:

    {"src": "n1", "dest": "SERVICE", "body": {"type": "read", "key": "x", "msg_id": 7}}
    {"src": "SERVICE", "dest": "n1", "body": {"type": "read_ok", "value": 3, "in_reply_to": 7}}

    {"type": "write", "key": "x", "value": 3}
    {"type": "write_ok"}

    {"type": "cas", "key": "x", "from": 3, "to": 4, "create_if_not_exists": true}
    {"type": "cas_ok"}

cas (compare and set) writes only if it finds the value `from`. Otherwise the reply
is {"type": "error", "code": 22, ...}: read again, and try again. Error 20 says that
the key does not exist; with create_if_not_exists a cas makes it. lin-kv reads the
newest value. seq-kv may read an old one; to read the newest, the node first writes a
growing number to a key of its own.
"""


def description(name: str) -> str:
    """Returns a workload's help page: its messages, its rules and its service."""
    workload = WORKLOADS[name]
    texts = [sys.modules[workload.__module__].__doc__ or name, MESSAGES_HELP]
    if workload.service:
        texts.append(SERVICE_HELP.replace("SERVICE", workload.service))
    return "\n".join(texts)


def expected_reply(request: Body, name: str = "") -> str:
    """Returns the body of a reply to `request` as JSON, with the example values of a workload."""
    type, text = f"{request['type']}_ok", description(name) if name else ""
    example = re.search(rf'^ +{{"type": "{re.escape(type)}"(, .*)}}$', text, re.MULTILINE)
    return (
        f'{{"type": "{type}"{example[1] if example else ""}, "in_reply_to": {request["msg_id"]}}}'
    )


def matching_workloads(ops: Sequence[Op]) -> list[str]:
    """Returns the names of the workloads that could have produced the start of a history."""
    first_ops = clients(ops[:MAX_SAMPLE_EVENTS])
    return [name for name, workload in WORKLOADS.items() if all(map(workload.has, first_ops))]


def workload_of(options: Options) -> type[Workload]:
    return WORKLOADS[options.workload]


def client_timeout(options: Options) -> float:
    """Returns the seconds for which a client waits for a reply."""
    return workload_of(options).timeout or max(1.0, 10 * options.latency / 1000)


def check_history(
    name: str, ops: Sequence[Op], settings: Settings | None = None, cut_short: bool = False
) -> Verdict:
    """Checks a history of this workload; see `history_verdict`."""
    return history_verdict(WORKLOADS[name](random.Random(), settings or Settings()), ops, cut_short)


def check_run(record: Record) -> Verdict:
    """Checks a run with the checker of its workload; see `run_verdict`."""
    return run_verdict(record, workload_of(record.options)(random.Random(), record.options))
