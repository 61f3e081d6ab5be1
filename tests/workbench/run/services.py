"""Maelstrom's services, which nodes can call (maelstrom.service): lin-kv, seq-kv, lww-kv, lin-tso.

    {"type": "read", "key": "a"}                        {"type": "read_ok", "value": 3}
    {"type": "write", "key": "a", "value": 3}           {"type": "write_ok"}
    {"type": "cas", "key": "a", "from": 3, "to": 4}     {"type": "cas_ok"}
    {"type": "ts"}                                      {"type": "ts_ok", "ts": 0}

Keys and values are any JSON. They are equal if type and value are equal: 1, "1" and 1.0 are three
keys. A missing field is null, and unknown fields are ignored. Error 20 means that the key does not
exist, error 22 that a cas found another value. The services answer as the real ones do, also where
their documentation promises more: see `SeqKV` and `LwwKV`.
"""

from __future__ import annotations

import itertools
import random
from collections import deque
from collections.abc import Callable, Hashable, Mapping
from functools import partial
from typing import Any

from workbench.model import edn
from workbench.model.edn import identity
from workbench.model.protocol import SERVICE_TYPES, Body, Message
from workbench.run.network import Network

Entries = Mapping[Hashable, Any]  # values by the `identity` of their keys
SEQ_KV_STATES = 32
LWW_KV_REPLICAS = 2  # Maelstrom's doc/services.md says 5


def decide(
    entries: Entries, body: Body, expected: Callable[[Any], str] = edn.dumps
) -> tuple[Body, Entries]:
    """Returns the reply to a request, and the entries that the request changes.

    `expected` writes a cas's expected value into the text of error 22.
    """
    key, type = identity(body.get("key")), body["type"]
    if type == "write":
        return {"type": "write_ok"}, _change(entries, key, body.get("value"))
    if key not in entries:
        flag = body.get("create_if_not_exists")
        may_create = flag is not None and flag is not False  # all else is true in Clojure
        if type != "cas" or not may_create:
            return {"type": "error", "code": 20, "text": "key does not exist"}, {}
        return {"type": "cas_ok"}, {key: body.get("to")}
    if type == "read":
        return {"type": "read_ok", "value": entries[key]}, {}
    if identity(entries[key]) != identity(body.get("from")):
        text = f"current value {edn.dumps(entries[key])} is not {expected(body.get('from'))}"
        return {"type": "error", "code": 22, "text": text}, {}
    return {"type": "cas_ok"}, _change(entries, key, body.get("to"))


def _change(entries: Entries, key: Hashable, value: Any) -> Entries:
    """Returns the entry that a write changes: none if the key has that value already."""
    is_same = key in entries and identity(entries[key]) == identity(value)
    return {} if is_same else {key: value}


class LinKV:
    """A linearizable store."""

    def __init__(self) -> None:
        self._entries: dict[Hashable, Any] = {}

    def handle(self, src: str, body: Body) -> Body:
        reply, changes = decide(self._entries, body)
        self._entries.update(changes)
        return reply


class SeqKV:
    """A store that may answer from an old state.

    It numbers its states, and notes for each sender the number that the sender has reached. A
    request runs on a random state, from the sender's to the newest. If it changes nothing there,
    that is its answer. So a cas may fail on an old value, and a write has no effect if the old
    state holds its value already. Any other request runs again on the newest state. Its sender has
    then reached the state that results.

    Maelstrom's store keeps 32 states, and counts back from the newest modulo 32. So it is not quite
    sequentially consistent: a sender that is further behind may see a new value, then an old one.

    `reads_oldest` makes each read run on the oldest state that its sender may see. It is set for
    the final reads, so that a node that accepts stale values always fails, not only by chance.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng, self.reads_oldest = rng, False
        self._states = deque[Entries]([{}], maxlen=SEQ_KV_STATES)  # the newest is the last
        self._newest = 0  # number of the newest state
        self._reached: dict[str, int] = {}  # by sender: the latest state it saw; 0 if unset

    def handle(self, src: str, body: Body) -> Body:
        number = self._reached.get(src, 0)
        if not (self.reads_oldest and body["type"] == "read"):
            number = self._rng.randint(number, self._newest)
        age = (self._newest - number) % SEQ_KV_STATES
        reply, changes = decide(self._states[-1 - age], body)
        if changes:
            newest = self._states[-1]
            reply, changes = decide(newest, body)
            self._states.append({**newest, **changes})
            self._newest += 1
            number = self._newest
        self._reached[src] = number
        return reply


class LwwKV:
    """Two stores; a request runs on a random one of them.

    Maelstrom's store is meant to be eventually consistent, but it drops the result of each merge.
    So the two never learn from each other: half of the reads miss a key that was written once. A
    cas ignores `create_if_not_exists`.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._replicas: list[dict[Hashable, Any]] = [{} for _ in range(LWW_KV_REPLICAS)]

    def handle(self, src: str, body: Body) -> Body:
        replica = self._rng.choice(self._replicas)
        reply, changes = decide(replica, {**body, "create_if_not_exists": False}, _clojure_str)
        replica.update(changes)
        return reply


def _clojure_str(value: Any) -> str:
    """Writes a value as Clojure's `str` does: a string without quotes, null as nothing."""
    if value is None:
        return ""
    return value if isinstance(value, str) else edn.dumps(value)


class LinTSO:
    """Hands out the timestamps 0, 1, 2 and so on, each of them once."""

    def __init__(self) -> None:
        self._timestamps = itertools.count()

    def handle(self, src: str, body: Body) -> Body:
        return {"type": "ts_ok", "ts": next(self._timestamps)}


Service = LinKV | SeqKV | LwwKV | LinTSO  # `handle` returns the reply to a request


class Services(dict[str, Service]):
    """Each service, by its id. Their random choices come from `rng`."""

    def __init__(self, rng: random.Random) -> None:
        self.seq_kv = SeqKV(rng)
        super().__init__(
            {
                "lin-kv": LinKV(),
                "lin-tso": LinTSO(),
                "lww-kv": LwwKV(rng),
                "seq-kv": self.seq_kv,
            }
        )


def reply_of(name: str, service: Service, message: Message) -> Message | None:
    """Returns the service's reply to a message. As in Maelstrom, an unknown type gets none."""
    src, body = message["src"], message["body"]
    if body.get("type") not in SERVICE_TYPES[name]:
        return None
    reply = {**service.handle(src, body), "in_reply_to": body.get("msg_id")}
    return {"src": name, "dest": src, "body": reply}


def connect(services: Mapping[str, Service], network: Network) -> None:
    """Adds the services to the network, where they answer requests."""

    def receive(name: str, service: Service, message: Message) -> None:
        if reply := reply_of(name, service, message):
            network.send(reply)

    for name, service in services.items():
        network.services.add(name)
        network.expect(name)
        network.start(name, partial(receive, name, service))
