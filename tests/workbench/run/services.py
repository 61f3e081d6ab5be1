"""Maelstrom's services, which nodes can call (maelstrom.service): lin-kv, seq-kv, lww-kv, lin-tso.

    {"type": "read", "key": "a"}                        {"type": "read_ok", "value": 3}
    {"type": "write", "key": "a", "value": 3}           {"type": "write_ok"}
    {"type": "cas", "key": "a", "from": 3, "to": 4}     {"type": "cas_ok"}
    {"type": "ts"}                                      {"type": "ts_ok", "ts": 0}

Keys and values are arbitrary JSON, and are compared by type and value: 1, "1" and 1.0 are three
different keys. A missing field counts as null, and unknown fields are ignored. Error 20 means that
the key does not exist, and error 22 that a cas found a different value.

The services match Maelstrom's implementation, even where that gives weaker guarantees than its
documentation promises; see `SeqKV` and `LwwKV`.
"""

import itertools
import random
from collections import deque
from collections.abc import Callable, Hashable, Mapping
from typing import Any

from workbench.model import edn
from workbench.model.edn import identity
from workbench.model.protocol import SERVICE_TYPES, Body, Message
from workbench.run.network import Network

# A store's contents. Each key has been made hashable by `edn.identity`.
Entries = Mapping[Hashable, Any]
SEQ_KV_STATES = 32
LWW_KV_REPLICAS = 2  # as in Maelstrom's code, although its doc/services.md says 5


def _evaluate(
    entries: Entries, body: Body, format_expected: Callable[[Any], str] = edn.dumps
) -> tuple[Body, Entries]:
    """Returns the reply to a request and the entries that it changes, without applying them.

    `format_expected` formats the `from` value of a failed cas in the error message.
    """
    key = identity(body.get("key"))
    type = body["type"]
    if type == "write":
        return {"type": "write_ok"}, _change(entries, key, body.get("value"))
    if key not in entries:
        flag = body.get("create_if_not_exists")
        may_create = flag is not None and flag is not False  # Clojure's truthiness
        if type != "cas" or not may_create:
            return {"type": "error", "code": 20, "text": "key does not exist"}, {}
        return {"type": "cas_ok"}, {key: body.get("to")}
    if type == "read":
        return {"type": "read_ok", "value": entries[key]}, {}
    if identity(entries[key]) != identity(body.get("from")):
        text = f"current value {edn.dumps(entries[key])} is not {format_expected(body.get('from'))}"
        return {"type": "error", "code": 22, "text": text}, {}
    return {"type": "cas_ok"}, _change(entries, key, body.get("to"))


def _change(entries: Entries, key: Hashable, value: Any) -> Entries:
    """Returns the entry that a write changes, or {} if the key already has that value."""
    is_same = key in entries and identity(entries[key]) == identity(value)
    return {} if is_same else {key: value}


class LinKV:
    """A linearizable store."""

    def __init__(self) -> None:
        self._entries: dict[Hashable, Any] = {}

    def handle(self, src: str, body: Body) -> Body:
        reply, changes = _evaluate(self._entries, body)
        self._entries.update(changes)
        return reply


class SeqKV:
    """A store that may serve requests from an old state.

    Each change creates a new, numbered state, and the store remembers the latest state that each
    sender has seen. A request is evaluated on a random state between the sender's last seen state
    and the newest state. If the request would not modify the chosen state, its result is returned
    as is: a cas may fail on a stale value, and a write has no effect if the old state already holds
    its value. Otherwise the request is evaluated again, on the newest state.

    Maelstrom keeps only 32 states, and indexes them modulo 32. So the store is not quite
    sequentially consistent: a sender that is more than 32 states behind may see a new value and
    then an older one.

    With `reads_oldest`, a read sees the oldest state that its sender is allowed to see. The runner
    sets this flag for the final reads, so that a node that trusts stale values fails reliably.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng, self.reads_oldest = rng, False
        self._states = deque[Entries]([{}], maxlen=SEQ_KV_STATES)  # oldest first
        self._newest = 0  # the number of the newest state
        # Maps each sender to the number of the latest state that it has seen.
        self._seen: dict[str, int] = {}

    def handle(self, src: str, body: Body) -> Body:
        number = self._seen.get(src, 0)
        if not (self.reads_oldest and body["type"] == "read"):
            number = self._rng.randint(number, self._newest)
        age = (self._newest - number) % SEQ_KV_STATES
        reply, changes = _evaluate(self._states[-1 - age], body)
        if changes:
            newest = self._states[-1]
            reply, changes = _evaluate(newest, body)
            self._states.append({**newest, **changes})
            self._newest += 1
            number = self._newest
        self._seen[src] = number
        return reply


class LwwKV:
    """A store with two replicas. Each request goes to a random replica.

    Maelstrom's lww-kv is meant to be eventually consistent, but it discards the result whenever it
    merges replicas. This class reproduces that behavior: the replicas never converge, so half of
    all reads miss a key that was written once. As in Maelstrom, a cas ignores
    `create_if_not_exists`.
    """

    def __init__(self, rng: random.Random) -> None:
        self._rng = rng
        self._replicas: list[dict[Hashable, Any]] = [{} for _ in range(LWW_KV_REPLICAS)]

    def handle(self, src: str, body: Body) -> Body:
        replica = self._rng.choice(self._replicas)
        reply, changes = _evaluate(replica, {**body, "create_if_not_exists": False}, _clojure_str)
        replica.update(changes)
        return reply


def _clojure_str(value: Any) -> str:
    """Formats a value like Clojure's `str`: strings have no quotes, and null is empty."""
    if value is None:
        return ""
    return value if isinstance(value, str) else edn.dumps(value)


class LinTSO:
    """A timestamp oracle, which hands out 0, 1, 2 and so on."""

    def __init__(self) -> None:
        self._timestamps = itertools.count()

    def handle(self, src: str, body: Body) -> Body:
        return {"type": "ts_ok", "ts": next(self._timestamps)}


Service = LinKV | SeqKV | LwwKV | LinTSO


class Services:
    """One instance of each service. They share `rng` for their random choices."""

    def __init__(self, rng: random.Random) -> None:
        self.seq_kv = SeqKV(rng)
        self.by_name: dict[str, Service] = {
            "lin-kv": LinKV(),
            "lin-tso": LinTSO(),
            "lww-kv": LwwKV(rng),
            "seq-kv": self.seq_kv,
        }

    def handle(self, request: Message) -> Message | None:
        """Returns the reply to a request. As in Maelstrom, an unsupported type gets no reply."""
        src, name, body = request["src"], request["dest"], request["body"]
        if body.get("type") not in SERVICE_TYPES[name]:
            return None
        reply = {**self.by_name[name].handle(src, body), "in_reply_to": body.get("msg_id")}
        return {"src": name, "dest": src, "body": reply}

    def connect(self, network: Network) -> None:
        """Makes the services available on a network."""

        def receive(request: Message) -> None:
            if reply := self.handle(request):
                network.send(reply)

        for name in self.by_name:
            network.add_server(name)
            network.connect(name, receive)
