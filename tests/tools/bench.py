"""`make bench`: measures a lin-kv node: operations a second, latency, and CPU time an operation.

The nodes are processes. Each client waits for the reply to its request before it sends the next
one (a closed loop): half of the requests are reads, a third cas, and a sixth writes. The clients
and the network share one thread of Python. It may need more time than the nodes, so compare
figures instead of trusting them. `--against REV` does: it measures the binary and the raft.py of
another commit in turns, so that other work on the machine slows down both. It needs Linux.
"""

from __future__ import annotations

import argparse
import gc
import json
import math
import os
import select
import subprocess
import tempfile
import time
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from statistics import median, quantiles
from typing import Any, NamedTuple

import raft
from raft import Map
from tools import cluster as scripted

ROOT = Path(__file__).resolve().parents[2]
WARM_UP = 0.3  # seconds between the first operation that is served and the measurement
PATIENCE = 2.0  # seconds after which a client gives up a request
LONGEST_START = 30.0  # seconds until the first operation must be served
ROUNDS = 7  # measurements of each side with --against
SERVED = (None, 20, 22)  # codes of replies that say what is in the store; None: no error


class Figures(NamedTuple):
    """The figures of one measurement. Their names are the heads of the table."""

    operations_a_second: float
    median_ms: float
    p99_ms: float
    cpu_us_an_operation: float


class Cluster:
    """Nodes as processes, and a network without latency."""

    def __init__(self, command: list[str], size: int) -> None:
        pipe, null = subprocess.PIPE, subprocess.DEVNULL
        ids = [f"n{number}" for number in range(size)]
        self._nodes: dict[str, Any] = {  # Any, because a Popen need not have these pipes
            node_id: subprocess.Popen(command, stdin=pipe, stdout=pipe, stderr=null, bufsize=0)
            for node_id in ids
        }
        self._unwritten = dict.fromkeys(ids, b"")  # bytes that wait for a node to read them
        self._unfinished = dict.fromkeys(ids, b"")  # the beginning of a node's next line
        for node_id, node in self._nodes.items():
            os.set_blocking(node.stdin.fileno(), False)
            self.send("c0", node_id, {"type": "init", "node_id": node_id, "node_ids": ids})
        waiting = size
        while waiting:
            waiting -= len([*self.replies()])

    def send(self, src: str, dest: str, body: dict[str, Any], msg_id: int = 0) -> None:
        message = {"src": src, "dest": dest, "body": {**body, "msg_id": msg_id}}
        self._unwritten[dest] += json.dumps(message).encode() + b"\n"

    def replies(self) -> Iterator[dict[str, Any]]:
        """Carries messages, and yields the bodies of those to clients."""
        writers = {self._nodes[name].stdin: name for name, data in self._unwritten.items() if data}
        readers = {node.stdout: name for name, node in self._nodes.items()}
        readable, writable, _ = select.select(readers, writers, [], PATIENCE)
        for pipe in writable:
            name = writers[pipe]
            self._unwritten[name] = self._unwritten[name][pipe.write(self._unwritten[name]) :]
        for pipe in readable:
            name = readers[pipe]
            data = pipe.read(1 << 16)
            if not data:
                raise SystemExit(f"{name} has ended; ./maelstrom test says why")
            *lines, self._unfinished[name] = (self._unfinished[name] + data).split(b"\n")
            for line in lines:
                message = json.loads(line)
                if message["dest"] in self._nodes:
                    self._unwritten[message["dest"]] += line + b"\n"
                else:
                    yield message["body"]

    def cpu(self) -> float:
        """Returns the CPU seconds of all nodes, by their clocks (clock_getcpuclockid(3))."""
        return sum(time.clock_gettime(~node.pid << 3 | 2) for node in self._nodes.values())

    def close(self) -> None:
        for node in self._nodes.values():
            node.kill()
            node.communicate()


def request(number: int) -> dict[str, Any]:
    """Returns one of the requests, which use ten keys."""
    kind = ("read", "cas", "read", "write", "read", "cas")[number % 6]
    fields = {"read": {}, "write": {"value": number % 5}, "cas": {"from": 1, "to": number % 5}}
    return {"type": kind, "key": number // 6 % 10, **fields[kind]}


def operate(cluster: Cluster, size: int, clients: int, seconds: float) -> Figures:
    """Lets the clients operate: first until the cluster serves, then for a measurement."""
    numbers = count(1)
    asked: dict[int, tuple[int, float]] = {}  # client and time of each request in flight, by msg_id
    free = list(range(clients))
    took: list[float] = []  # seconds
    latest = time.perf_counter() + LONGEST_START
    now = cpu = 0.0
    begin = math.inf  # start of the measurement
    while now < begin + seconds:
        for client in free:
            msg_id = next(numbers)
            asked[msg_id] = client, time.perf_counter()
            cluster.send(f"c{client + 1}", f"n{client % size}", request(msg_id), msg_id)
        free = []
        for reply in cluster.replies():
            now = time.perf_counter()
            client, at = asked.pop(reply.get("in_reply_to", 0), (-1, 0.0))
            if client >= 0:
                free.append(client)
                if reply.get("code") in SERVED:
                    begin = min(begin, now + WARM_UP)
                    if at >= begin:
                        took.append(now - at)
        now = time.perf_counter()
        while asked and now > next(iter(asked.values()))[1] + PATIENCE:
            free.append(asked.pop(next(iter(asked)))[0])
        if now < begin:
            cpu = cluster.cpu()
            if now > latest:
                raise SystemExit(f"no operation was served within {LONGEST_START:g} s")
    cpu, done = cluster.cpu() - cpu, len(took)
    if done < 2:
        raise SystemExit("there were too few operations; try more --seconds")
    p99 = quantiles(took, n=100)[98]
    return Figures(done / (now - begin), median(took) * 1e3, p99 * 1e3, cpu / done * 1e6)


def measure(binary: Path, options: argparse.Namespace) -> Figures:
    """Measures a new cluster. With --data-dir, it has an empty folder of its own there."""
    if options.data_dir:
        Path(options.data_dir).mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.data_dir) as folder:
        words = ["--data-dir", folder] if options.data_dir else []
        cluster = Cluster([str(binary), *words], options.nodes)
        try:
            return operate(cluster, options.nodes, options.clients, options.seconds)
        finally:
            cluster.close()


def map_write_us(state: Map, keys: int) -> float:
    """Returns the CPU time, in microseconds, of a write to a random one of the first keys."""
    rng, rounds = Random(1), []
    gc.collect()
    for _ in range(ROUNDS):
        names = [f"key-{rng.randrange(keys)}" for _ in range(20_000)]
        writes = [{"type": "write", "key": name, "value": 1} for name in names]
        start = time.process_time()
        for write in writes:
            state, _ = state.apply(write)
        rounds.append((time.process_time() - start) / len(writes) * 1e6)
    return median(rounds)


def measure_large_store(keys: int) -> None:
    """Prints what a large Map costs: for a write, and while it is saved and sent as a snapshot."""
    for size in (10, keys):
        state = Map({f"key-{number}": f"value-{number}" for number in range(size)})
        few, any_key = map_write_us(state, 10), map_write_us(state, size)  # in cache, and not
        print(f"{size:,} keys: a write takes {few:.1f} us to ten keys, {any_key:.1f} us to any key")
    del state
    with tempfile.TemporaryDirectory() as folder:
        measure_snapshots(keys, Path(folder))


def measure_snapshots(keys: int, folder: Path) -> None:
    """Lets two nodes save a snapshot while the third is cut off, and then send it to that one.

    The nodes run in this process. Their clock advances by the real duration of each turn, so a
    long turn delays heartbeats as it would in a real cluster.
    """
    raft.configure_gc()
    raft.LOG_KEPT = 100_000  # so that a few hundred writes trigger a snapshot
    cluster, durations = scripted.Cluster(3, folder), list[float]()
    cluster.advance(1)
    for server in cluster.rafts.values():
        server.state_machine = Map({f"key-{number}": f"value-{number}" for number in range(keys)})
    del server
    gc.collect()

    def timed(turn: Callable[..., None], *args: Any) -> None:
        start = time.perf_counter()
        turn(*args)
        durations.append(time.perf_counter() - start)
        cluster.time += durations[-1]

    def run_until(activity: str, condition: Callable[[], object]) -> None:
        start, term = cluster.time, cluster.rafts["n0"].term
        durations.clear()
        while not condition():
            cluster.request("n0", scripted.write(1))
            cluster.advance(0.01, delivering=False)
            for _ in range(len(cluster.mail)):
                cluster.step()
            cluster.inbox.clear()
        elections = cluster.rafts["n0"].term - term
        longest = f"longest turn {max(durations) * 1e3:.0f} ms"
        print(f"{activity}: {cluster.time - start:.1f} s, {longest}, {elections} elections")

    for node in cluster.nodes.values():
        vars(node)["_turn"] = partial(timed, node._turn)
    cluster.cut("n2")
    run_until("saving a snapshot", lambda: cluster.rafts["n0"].log.base > 10)
    cluster.cuts.clear()
    last_index = cluster.rafts["n0"].log.last_index
    run_until("sending it", lambda: cluster.rafts["n2"].last_applied >= last_index)


def check_out(revision: str, folder: Path) -> Path:
    """Writes raft.py and node.py of a commit to a folder, and returns the path of raft.py."""
    for name in ("node.py", "raft.py"):
        words = ["git", "-C", str(ROOT), "show", f"{revision}:{name}"]
        done = subprocess.run(words, stdout=subprocess.PIPE)
        if done.returncode:
            raise SystemExit(done.returncode)  # git has said why
        (folder / name).write_bytes(done.stdout)
    (folder / "raft.py").chmod(0o755)
    return folder / "raft.py"


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--bin", type=Path, default=ROOT / "raft.py", help="binary of a node; default: raft.py")
    add("--nodes", type=int, default=3, help="default: %(default)s")
    add("--clients", type=int, default=50, help="default: %(default)s")
    add("--seconds", type=float, default=3, help="length of a measurement; default: %(default)s")
    add("--data-dir", metavar="DIR", help="let the nodes store their state below this folder")
    add("--against", metavar="REV", help="compare with the raft.py and node.py of this commit")
    add("--keys", type=int, metavar="N", help="instead, measure a store with this many keys")
    options = parser.parse_args()
    if options.keys:
        return measure_large_store(options.keys)
    sides = {options.bin.name: options.bin.resolve()}
    with tempfile.TemporaryDirectory() as folder:
        if options.against:
            sides[options.against] = check_out(options.against, Path(folder))
        measurements: dict[str, list[Figures]] = {name: [] for name in sides}
        for number in range(ROUNDS if options.against else 1):
            for name in sorted(sides, reverse=number % 2 == 1):
                measurements[name].append(measure(sides[name], options))
    rows = {
        name: [median(column) for column in zip(*measurements[name], strict=True)] for name in sides
    }
    if options.against:
        this, that = rows.values()
        rows["ratio"] = [figure / other for figure, other in zip(this, that, strict=True)]
    heads = [name.replace("_", " ") for name in Figures._fields]
    print(" " * 16, *heads, sep="  ")
    for name, row in rows.items():
        cells = [f"{cell:{len(head)},.2f}" for cell, head in zip(row, heads, strict=True)]
        print(f"{name:16.16}", *cells, sep="  ")


if __name__ == "__main__":
    with suppress(KeyboardInterrupt):
        main()
