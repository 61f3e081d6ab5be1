"""`make bench`: measures the throughput, latency and CPU time of a lin-kv node. Linux only.

Nodes run as real processes. Clients run in a closed loop, with one request in flight each: half of
the requests are reads, a third cas, and a sixth writes. The clients and the network share one
Python thread, which may be the bottleneck, so use the numbers for comparisons only. `--against REV`
compares with another commit's raft.py. The two take turns, so background load affects both alike.
"""

from __future__ import annotations

import argparse
import gc
import json
import math
import os
import select
import signal
import subprocess
import sys
import tempfile
import time
from collections.abc import Callable, Iterator
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from statistics import median, quantiles
from threading import Thread
from typing import Any, NamedTuple
from unittest.mock import patch

import raft
from raft import Map
from support import ROOT
from tools.cluster import RaftCluster, write
from tools.world import InProcessNode
from workbench.clock import interruptible

WARM_UP = 0.3  # seconds from the first served operation to the start of the measurement
CLIENT_TIMEOUT = 2.0  # seconds
STARTUP_TIMEOUT = 30.0  # seconds to wait for init_ok, and again for the first served operation
ROUNDS = 7  # a repeated measurement reports the median of this many runs
# An operation counts as served if it succeeds (no error code), or fails because the key does not
# exist (20) or the cas does not match (22).
SERVED = (None, 20, 22)


class Measurement(NamedTuple):
    """One row of results. The field names are the column headers."""

    ops_per_second: float
    median_ms: float
    p99_ms: float
    cpu_us_per_op: float


class ProcessCluster:
    """Node processes, connected by a network with no added latency."""

    def __init__(self, command: list[str], size: int) -> None:
        pipe, null = subprocess.PIPE, subprocess.DEVNULL
        ids = [f"n{number}" for number in range(size)]
        try:
            # Typed as Any, or mypy would require a None check on every use of a pipe.
            self._nodes: dict[str, Any] = {
                node_id: subprocess.Popen(
                    command, stdin=pipe, stdout=pipe, stderr=null, bufsize=0, preexec_fn=os.setpgrp
                )
                for node_id in ids
            }
        except OSError as error:
            hint = "--bin takes the path of an executable file."
            raise SystemExit(f"cannot run {command[0]}: {error.strerror}. {hint}") from None

        self._unwritten = dict.fromkeys(ids, b"")  # input that the node has not accepted yet
        self._unfinished = dict.fromkeys(ids, b"")  # output since the node's last newline
        for node in self._nodes.values():
            os.set_blocking(node.stdin.fileno(), False)

    def initialize(self) -> None:
        """Sends init to each node, and waits for the replies. Exits after STARTUP_TIMEOUT."""
        ids = list(self._nodes)
        for node_id in ids:
            self.send("c0", node_id, {"type": "init", "node_id": node_id, "node_ids": ids})

        start = time.perf_counter()
        silent = set(ids)
        while silent and time.perf_counter() - start < STARTUP_TIMEOUT:
            for node_id, reply in self.replies():
                if reply.get("type") == "init_ok":
                    silent.discard(node_id)
        if silent:
            raise SystemExit(
                f"{', '.join(sorted(silent))} did not send init_ok within {STARTUP_TIMEOUT:g} s; "
                "run the program with ./maelstrom test to see why"
            )

    def send(self, src: str, dest: str, body: dict[str, Any], msg_id: int = 0) -> None:
        message = {"src": src, "dest": dest, "body": {**body, "msg_id": msg_id}}
        self._unwritten[dest] += json.dumps(message).encode() + b"\n"

    def replies(self) -> Iterator[tuple[str, dict[str, Any]]]:
        """Routes pending messages, and yields (node, body) for those addressed to clients."""
        writers = {self._nodes[name].stdin: name for name, data in self._unwritten.items() if data}
        readers = {node.stdout: name for name, node in self._nodes.items()}
        readable, writable, _ = select.select(readers, writers, [], CLIENT_TIMEOUT)

        for pipe in writable:
            name = writers[pipe]
            written = pipe.write(self._unwritten[name])
            self._unwritten[name] = self._unwritten[name][written:]

        for pipe in readable:
            name = readers[pipe]
            data = pipe.read(1 << 16)
            if not data:
                raise SystemExit(f"{name} exited; run it with ./maelstrom test to see why")
            *lines, self._unfinished[name] = (self._unfinished[name] + data).split(b"\n")
            for line in lines:
                message = json.loads(line)
                if message["dest"] in self._nodes:
                    self._unwritten[message["dest"]] += line + b"\n"
                else:
                    yield name, message["body"]

    def cpu(self) -> float:
        """Returns the total CPU time of the nodes, in seconds."""
        # Python lacks clock_getcpuclockid(3), so compute the clock id as Linux does.
        return sum(time.clock_gettime(~node.pid << 3 | 2) for node in self._nodes.values())

    def close(self) -> None:
        """Kills each node's process group, so that a wrapper script leaves no child behind."""
        for node in self._nodes.values():
            os.killpg(node.pid, signal.SIGKILL)
            node.stdin.close()
            node.stdout.close()
            node.wait()


def request(number: int) -> dict[str, Any]:
    """Returns the request with this sequence number. The workload cycles through ten keys."""
    kind = ("read", "cas", "read", "write", "read", "cas")[number % 6]
    fields = {"read": {}, "write": {"value": number % 5}, "cas": {"from": 1, "to": number % 5}}
    return {"type": kind, "key": number // 6 % 10, **fields[kind]}


class Clients:
    """Clients with at most one request in flight each. Client i uses node i mod `node_count`."""

    def __init__(self, cluster: ProcessCluster, node_count: int, client_count: int) -> None:
        self._cluster, self._node_count = cluster, node_count
        self._msg_ids = count(1)
        self._idle = list(range(client_count))
        # msg_id -> (client, time sent), oldest first
        self._in_flight: dict[int, tuple[int, float]] = {}

    def send_requests(self) -> None:
        """Queues a request from each idle client."""
        for client in self._idle:
            msg_id = next(self._msg_ids)
            node_id = f"n{client % self._node_count}"
            self._in_flight[msg_id] = client, time.perf_counter()
            self._cluster.send(f"c{client + 1}", node_id, request(msg_id), msg_id)
        self._idle = []

    def receive_replies(self) -> Iterator[tuple[float, float]]:
        """Routes pending messages. Yields (time sent, time received) for each served operation."""
        for _node_id, reply in self._cluster.replies():
            received_at = time.perf_counter()
            msg_id = reply.get("in_reply_to")
            if msg_id not in self._in_flight:  # for example, because the request has timed out
                continue
            client, sent_at = self._in_flight.pop(msg_id)
            self._idle.append(client)
            if reply.get("code") in SERVED:
                yield sent_at, received_at

    def expire_requests(self, now: float) -> None:
        """Gives up on the requests that are older than CLIENT_TIMEOUT."""
        while self._in_flight:
            oldest = next(iter(self._in_flight))
            client, sent_at = self._in_flight[oldest]
            if now <= sent_at + CLIENT_TIMEOUT:
                break
            del self._in_flight[oldest]
            self._idle.append(client)


def run_clients(cluster: ProcessCluster, clients: Clients, seconds: float) -> Measurement:
    """Runs the clients until the cluster has warmed up, and then measures for `seconds`."""
    now = time.perf_counter()
    startup_deadline = now + STARTUP_TIMEOUT
    begin = math.inf  # start of the measurement; unknown until an operation has been served
    cpu_at_begin = 0.0
    latencies: list[float] = []  # seconds

    while now < begin + seconds:
        clients.send_requests()
        for sent_at, received_at in clients.receive_replies():
            begin = min(begin, received_at + WARM_UP)
            if sent_at >= begin:
                latencies.append(received_at - sent_at)

        now = time.perf_counter()
        clients.expire_requests(now)
        if now < begin:
            cpu_at_begin = cluster.cpu()
            if now > startup_deadline:
                raise SystemExit(f"no operation was served within {STARTUP_TIMEOUT:g} s")

    cpu_used = cluster.cpu() - cpu_at_begin
    served = len(latencies)
    if served < 2:
        raise SystemExit("too few operations completed; increase --seconds")
    return Measurement(
        ops_per_second=served / (now - begin),
        median_ms=median(latencies) * 1e3,
        p99_ms=quantiles(latencies, n=100)[98] * 1e3,
        cpu_us_per_op=cpu_used / served * 1e6,
    )


def measure(binary: Path, options: argparse.Namespace) -> Measurement:
    """Starts a fresh cluster and measures it. Any files go in a new subdirectory of --data-dir."""
    if options.data_dir:
        Path(options.data_dir).mkdir(parents=True, exist_ok=True)
    with tempfile.TemporaryDirectory(dir=options.data_dir) as folder:
        args = ["--data-dir", os.path.abspath(folder)] if options.data_dir else []
        cluster = ProcessCluster([str(binary), *args], options.nodes)
        try:
            cluster.initialize()
            clients = Clients(cluster, options.nodes, options.clients)
            return run_clients(cluster, clients, options.seconds)
        finally:
            cluster.close()


def map_write_us(state: Map, keys: int) -> float:
    """Returns the CPU time, in microseconds, of a write to one of the first `keys` keys."""
    rng = Random(1)
    rounds = []
    gc.collect()
    for _ in range(ROUNDS):
        names = [f"key-{rng.randrange(keys)}" for _ in range(20_000)]
        writes = [{"type": "write", "key": name, "value": 1} for name in names]
        start = time.process_time()
        for op in writes:
            state, _ = state.apply(op)
        seconds = time.process_time() - start
        rounds.append(seconds / len(writes) * 1e6)
    return median(rounds)


def measure_large_store(keys: int) -> None:
    """Prints the cost of writing to a large Map, and of its snapshots."""
    for size in (10, keys):
        state = Map({f"key-{number}": f"value-{number}" for number in range(size)})
        hot = map_write_us(state, 10)
        uniform = map_write_us(state, size)
        print(f"{size:,} keys: {hot:.1f} us per write to 10 hot keys, {uniform:.1f} us to any key")
    del state
    with tempfile.TemporaryDirectory() as folder:
        measure_snapshots(keys, Path(folder))


def measure_snapshots(keys: int, folder: Path) -> None:
    """Times taking a snapshot while one node is cut off, sending it there, and restarting.

    The nodes run in this process. Their virtual clock advances by the real duration of each turn
    of the event loop, so a slow turn delays heartbeats as it would in a real cluster.
    """
    raft.configure_gc()
    cluster = RaftCluster(3, folder)
    cluster.advance(1)
    for server in cluster.servers.values():
        if server.node.node_id != "n2":
            server.state_machine = Map({f"key-{n}": f"value-{n}" for n in range(keys)})
    gc.collect()

    leader = cluster.rafts["n0"]
    durations: list[float] = []  # of the turns in the current activity, in seconds

    def timed(node: InProcessNode, *args: Any) -> None:
        start = time.perf_counter()
        # The clock runs during the turn too, or else no time slice would end.
        with patch.object(node, "now", lambda: cluster.time + time.perf_counter() - start):
            InProcessNode._turn(node, *args)
        durations.append(time.perf_counter() - start)
        cluster.time += durations[-1]

    def run_until(activity: str, condition: Callable[[], object]) -> None:
        start, term = cluster.time, leader.term
        durations.clear()
        for node in cluster.nodes.values():
            vars(node)["_turn"] = partial(timed, node)
            vars(node)["in_background"] = lambda action: Thread(target=action).start()

        while not condition():
            cluster.request("n0", write(1))
            cluster.advance(0.01, delivering=False)
            for _ in range(len(cluster.mail)):
                cluster.step()
            cluster.inbox.clear()

        print(
            f"{activity}: {cluster.time - start:.1f} s, "
            f"longest turn {max(durations) * 1e3:.0f} ms, {leader.term - term} elections"
        )

    cluster.cut("n2")
    raft.SNAPSHOT_THRESHOLD = -(10**12)  # always due; the log is discarded after two snapshots
    run_until("taking snapshots", lambda: leader.log.base > 1)

    raft.SNAPSHOT_THRESHOLD = 10**12
    cluster.heal()
    last_index = leader.log.last_index
    run_until("sending one", lambda: cluster.rafts["n2"].last_applied >= last_index)

    cluster.start("n2")
    run_until("restoring it", lambda: cluster.rafts["n2"].last_applied >= last_index)


def check_out(revision: str, folder: Path) -> Path:
    """Writes raft.py and node.py of a commit to a folder, and returns the path of raft.py."""
    for name in ("node.py", "raft.py"):
        command = ["git", "-C", str(ROOT), "show", f"{revision}:{name}"]
        done = subprocess.run(command, stdout=subprocess.PIPE)
        if done.returncode:
            raise SystemExit(done.returncode)  # git has already printed the error
        (folder / name).write_bytes(done.stdout)
    (folder / "raft.py").chmod(0o755)
    return folder / "raft.py"


def measure_binaries(options: argparse.Namespace) -> dict[str, list[Measurement]]:
    """Measures --bin once or, with --against, both binaries ROUNDS times. The keys are names."""
    binaries = {options.bin.name: options.bin.resolve()}
    rounds = ROUNDS if options.against else 1
    with tempfile.TemporaryDirectory() as folder:
        if options.against:
            binaries[options.against] = check_out(options.against, Path(folder))

        measurements: dict[str, list[Measurement]] = {name: [] for name in binaries}
        for number in range(rounds):
            for name in sorted(binaries, reverse=number % 2 == 1):  # alternate which goes first
                measurements[name].append(measure(binaries[name], options))
    return measurements


def print_table(rows: dict[str, list[float]]) -> None:
    headers = [name.replace("_", " ") for name in Measurement._fields]
    print(" " * 16, *headers, sep="  ")
    for name, row in rows.items():
        cells = [f"{cell:{len(header)},.2f}" for cell, header in zip(row, headers, strict=True)]
        print(f"{name:16.16}", *cells, sep="  ")


def main() -> None:
    parser = argparse.ArgumentParser(description=__doc__)
    add = parser.add_argument
    add("--bin", type=Path, default=ROOT / "raft.py", help="node binary; default: raft.py")
    add("--nodes", type=int, default=3, help="default: %(default)s")
    add("--clients", type=int, default=50, help="default: %(default)s")
    add("--seconds", type=float, default=3, help="duration of each run; default: %(default)s")
    add("--data-dir", metavar="DIR", help="persist node state under this directory")
    add("--against", metavar="REV", help="compare with the raft.py and node.py of this commit")
    add("--keys", type=int, metavar="N", help="only time writes and snapshots of an N-key map")
    options = parser.parse_args()
    if options.keys:
        return measure_large_store(options.keys)

    rows = {}
    for name, measurements in measure_binaries(options).items():
        columns = zip(*measurements, strict=True)
        rows[name] = [median(column) for column in columns]
    if options.against:
        current, baseline = rows.values()
        rows["ratio"] = [value / other for value, other in zip(current, baseline, strict=True)]
    print_table(rows)


if __name__ == "__main__":
    # A signal does not reach the nodes' own process groups, so it must let `measure` stop them.
    with interruptible(lambda name: sys.exit(f"interrupted by {name}")):
        main()
