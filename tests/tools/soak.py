"""`make soak SEEDS=10000`: simulates many seeds, on all cores.

Each failure is printed with the command that repeats it. Exit status: 0 if all seeds passed, 1 if
a seed failed, or if no node of raft.py installed a snapshot or recovered; 130 after Ctrl-C.

A seed selects a *shape*: options of a run that expose one kind of bug. Completely random options
rarely produce the order of events that a bug needs, so in most shapes faults hit one part of the
protocol.
"""

from __future__ import annotations

import json
import shlex
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter
from concurrent.futures import Executor
from functools import partial
from importlib import import_module
from multiprocessing.connection import Connection
from pathlib import Path
from typing import NamedTuple

from workbench.cli import command_line
from workbench.cli.arguments import CRASH_STATUS, Parser, count, number
from workbench.clock import Interrupted, interruptible, seeded_rng
from workbench.explain.failures import failures_in_logs
from workbench.model.history import clients, outcome
from workbench.model.options import Options
from workbench.model.record import Record
from workbench.report.console import RED, Console
from workbench.report.diagnostics import render
from workbench.report.summary import describe_failure
from workbench.run.runner import run_test
from workbench.search import workers
from workbench.search.failure import failure_of
from workbench.search.workers import Background

# Options of the runs. One of the words between | is chosen, and a word before ? half of the time.
SHAPES = {
    "anything": """--node-count 1|2|3|4|5|7 --rate 10|50|100|300 --time-limit 5|10
        --latency 0|1|10|50|100 --nemesis partition?,loss?,duplicate?,pause?,clock?
        --nemesis-interval 0.3|0.8|2|5 --loss 0.01|0.05|0.2 --duplicate 0.01|0.05|0.2""",
    # The leader or one of its links is cut off, while clients read and write on both sides.
    "lease": """--node-count 3|3|5 --rate 20|50|200 --time-limit 10 --latency 0|0|1|2
        --nemesis partition,clock,pause? --nemesis-interval 0.3|0.7|1.2|2
        --partition-kinds one-link|one-link,one|one,one-way""",
    # Leaders change so often that messages of several terms are in flight.
    "election": """--node-count 3|4|5|5|7 --rate 20|100 --time-limit 15 --latency 1|20|50|100
        --latency-dist exponential --nemesis partition,loss,duplicate
        --nemesis-interval 0.3|0.6|1|1.5 --loss 0.1|0.2|0.4 --duplicate 0.05|0.3""",
    # Leaders are cut off with entries that few nodes have, so that requests are retried.
    "dedup": """--node-count 2|3|3|5 --rate 200|500 --time-limit 10 --latency 5|10|20|50
        --nemesis partition,loss,duplicate --nemesis-interval 0.5|0.7|1
        --partition-kinds one,majority,one-way --loss 0.1|0.2|0.3 --duplicate 0.03|0.2""",
    # Nodes continue with outdated state.
    "pauses": """--node-count 1|3|3|5|7 --concurrency 2n|4n --rate 50|200 --time-limit 10
        --latency 0|1|10|100 --nemesis pause,partition?,clock?,loss?
        --nemesis-interval 0.3|1|2|4""",
    # Faults come from the beginning.
    "starts": """--node-count 1|2|3|4|5|7 --rate 50|300 --time-limit 2|4 --latency 0|10|100|300
        --nemesis partition?,loss?,duplicate?,pause?,clock? --nemesis-interval 0.1|0.5|2
        --loss 0.05|0.2|0.4""",
    # Nodes are killed at any step, and restart with the state on their disks.
    "crashes": """--node-count 1|2|3|3|5 --rate 50|200 --time-limit 10 --latency 0|1|10|50
        --nemesis kill,partition?,loss?,duplicate?,pause?,clock? --nemesis-interval 0.3|0.7|2
        --kill-targets one|all|one,minority,majority,all --loss 0.01|0.2 --duplicate 0.01|0.2""",
    # Nodes restart with damaged files or none, and recover while other faults strike.
    "corruption": """--node-count 3|3|4|5|7 --rate 50|100 --time-limit 15 --latency 0|1|10|50
        --nemesis corrupt,kill?,partition?,loss?,duplicate?,pause?,clock?
        --nemesis-interval 0.2|0.5|1 --loss 0.01|0.2 --duplicate 0.01|0.2""",
}
ALWAYS = """--simulate --strict -w lin-kv|lin-kv|txn-list-append|txn-rw-register --concurrency 2n
    --key-count 2|5|10 --max-txn-length 1|4|8 --max-writes-per-key 16|100 --independent-delivery?
    --latency-dist constant|uniform|exponential --uneven?
    --partition-kinds one|majority|one,majority?,majorities-ring?,one-way?,one-link?"""
# Constants of raft.py. With its own, a short run would send no snapshot and evict no session.
SMALL = "--constants " + "|".join(
    [
        "MESSAGE_SIZE=1?,LOG_KEPT=0?,CHUNK_SIZE=300?,SESSION_WINDOW=3000?",
        "MESSAGE_SIZE=10000?,LOG_KEPT=20000?,CHUNK_SIZE=5000?,SESSION_WINDOW=30000?",
    ]
)
# A lease is safe only if clocks run at about the same speed.
READS = "--max-clock-rate 10", "--max-clock-rate 10", "-- --lease-reads"
# Lines in the logs of raft.py. A soak that has none of one kind has not tested that code.
COVERAGE = {"snapshots installed": "installed a snapshot", "recoveries": "recovered from its peers"}


def shape(seed: int) -> str:
    """Returns the name of the seed's shape."""
    return [*SHAPES][seed % len(SHAPES)]


def is_raft_py(binary: str) -> bool:
    """Whether a program is raft.py or a variant of it, and so has its options and constants."""
    return Path(binary).is_file() and b"--lease-reads" in Path(binary).read_bytes()


def words(seed: int, binary: str) -> list[str]:
    """Returns the arguments of `./maelstrom test` that run this seed."""
    rng = seeded_rng(seed, "shape")
    extras = f"{SMALL} {rng.choice(READS)}" if is_raft_py(binary) else ""
    argv = ["--bin", binary, "--seed", str(seed)]
    for word in f"{ALWAYS} {SHAPES[shape(seed)]} {extras}".split():
        parts = rng.choice(word.split("|")).split(",")
        chosen = [part for part in parts if part[-1] != "?" or rng.random() < 0.5]
        if chosen or not word.startswith("--"):
            argv.append(",".join(chosen).replace("?", ""))
    return argv


class Outcome(NamedTuple):
    """The outcome of a seed."""

    seed: int
    operations: int = 0
    served: int = 0  # operations that were ok or rejected
    kind: str = ""  # kind of failure; "" if the seed passed
    why: str = ""  # description of the failure, perhaps of several lines
    coverage: dict[str, int] = {}  # noqa: RUF012 (never changed); counts by the keys of COVERAGE


def simulate(options: Options) -> Outcome:
    """Runs a simulated test and judges it."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        run = Record(options, folder)
        verdict = run_test(run)
        complaints = [*failures_in_logs(folder)]
        logs = "".join(log.read_text(errors="replace") for log in folder.glob("node-logs/*"))
    coverage = {name: logs.count(line) for name, line in COVERAGE.items()}
    types = [op.type for op in clients(run.history)]
    kind = why = ""
    if failure := failure_of(run):
        kind, why = failure.kind, describe_failure(run)
    elif run.metadata.abort:
        kind, why = "aborted", render(run.metadata.abort, run)
    elif verdict.valid is None and "ok" in types:
        kind, why = "unknown verdict", describe_failure(run)
    elif complaints:
        kind, why = "traceback", render(complaints[0], run)
    served = sum(outcome(op) in ("ok", "rejected") for op in clients(run.history))
    return Outcome(options.seed, types.count("invoke"), served, kind, why, coverage)


def run_seed(binary: str, seed: int) -> Outcome:
    """Runs a seed. An exception of the bench is an outcome, too."""
    try:
        return simulate(command_line.parse(words(seed, binary)))
    except Exception:
        return Outcome(seed, kind="bug in the bench", why=traceback.format_exc())


def run_apart(binary: str, seed: int) -> Outcome:
    """Runs a seed in a process of its own: only a main thread gets signals, and Dask has none."""
    code = (
        f"import json; from tools import soak; print(json.dumps(soak.run_seed({binary!r}, {seed})))"
    )
    done = subprocess.run([sys.executable, "-c", code], stdout=subprocess.PIPE, check=True)
    return Outcome(*json.loads(done.stdout))


def on_dask(address: str) -> Executor:
    """Returns an executor whose workers may be on other machines; exits if it cannot be had."""
    try:
        executor: Executor = import_module("distributed").Client(address).get_executor()
    except (ImportError, OSError, ValueError) as error:
        sys.exit(f"soak: --dask {address}: {error}; it needs `pip install distributed`")
    return executor


def main(argv: list[str]) -> int:
    """Runs the seeds; returns the exit status."""
    p = Parser(prog="soak", description=__doc__, allow_abbrev=False)
    add = p.add_argument
    add(
        "--seeds",
        type=count,
        default=1000,
        metavar="N",
        help="number of seeds; default: %(default)s",
    )
    add(
        "--first",
        type=partial(number, int),
        default=0,
        metavar="SEED",
        help="first seed; default: %(default)s",
    )
    add("--bin", default="raft.py", metavar="FILE", help="binary to test; default: %(default)s")
    add(
        "--workers",
        type=count,
        default=0,
        metavar="N",
        help="number of processes; default: one for each core",
    )
    add(
        "--dask",
        default="",
        metavar="ADDRESS",
        help="use the workers of a Dask scheduler, such as tcp://host:8786; they must have been "
        "started in a folder like this one, with PYTHONPATH=.:tests",
    )
    given = p.parse_args(argv)
    command_line.parse(words(given.first, given.bin))  # exits if the binary does not exist
    console, failed = Console(), Counter[str]()  # failed seeds by kind of failure
    coverage = Counter(dict.fromkeys(COVERAGE, 0))
    ran = operations = served = stopped = 0
    start = shown = time.monotonic()

    def work(pipe: Connection) -> None:
        with on_dask(given.dask) if given.dask else workers.start(given.workers) as executor:
            run = run_apart if given.dask else run_seed
            seeds = range(given.first, given.first + given.seeds)
            for result in executor.map(partial(run, given.bin), seeds):
                pipe.send(result)

    def progress() -> str:
        pace = 60 * ran / max(time.monotonic() - start, 0.001)
        share = served / max(operations, 1)  # a small one tells of runs in which little is tested
        done = f"{operations:,} operations, {share:.1%} served"
        return f"{ran:,} of {given.seeds:,} seeds, {pace:,.0f} a minute, {done}"

    background = Background(work)
    try:
        with interruptible():
            while ran < given.seeds:
                result = background.pipe.recv()
                ran, operations = ran + 1, operations + result.operations
                served += result.served
                coverage.update(result.coverage)
                if result.kind:
                    failed[result.kind] += 1
                    command = shlex.join(["./maelstrom", "test", *words(result.seed, given.bin)])
                    name = f"seed {result.seed} ({shape(result.seed)})"
                    console.print(f"{name}: {result.why}\n    {command}", RED)
                    console.flush()
                if time.monotonic() - shown >= console.progress_interval:
                    shown = time.monotonic()
                    console.progress(progress())
    except Interrupted as interrupt:
        console.print(f"Stopped by {interrupt}")
        stopped = 130
    except EOFError:  # the workers have told why
        stopped = CRASH_STATUS
    background.end()
    console.progress("")
    console.print(progress())
    for kind, seeds in failed.most_common():
        console.print(f"{seeds:>6} failed: {kind}", RED)
    if ran and not failed:
        console.print("No seed failed.")
    is_covered = True
    if is_raft_py(given.bin):
        console.print(", ".join(f"{total:,} {name}" for name, total in coverage.items()))
        if not (is_covered := all(coverage.values())):
            console.print("The soak fails, because a count is 0. Try more seeds.", RED)
    console.flush()
    console.close()
    return stopped or int(bool(failed) or not is_covered)


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
