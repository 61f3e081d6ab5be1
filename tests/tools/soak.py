"""`make soak SEEDS=10000`: runs one simulated test per seed, on all cores.

Each failure is printed with a command that reproduces it. The exit status is 0 if all seeds
passed, and 130 after Ctrl-C. It is 1 if a seed failed, or if the runs of raft.py never exercised
snapshot installation or recovery.

Uniformly random options rarely produce the sequence of events that triggers a bug. So each seed
picks a profile: a family of options that aims the faults at one part of the protocol.
"""

from __future__ import annotations

import gc
import json
import shlex
import subprocess
import sys
import tempfile
import time
import traceback
from collections import Counter, deque
from collections.abc import Generator
from contextlib import closing
from functools import partial
from importlib import import_module
from pathlib import Path
from typing import NamedTuple

from support import ROOT
from workbench.cli import flags
from workbench.cli.flags import Parser, count, number
from workbench.clock import Interrupted, interruptible, seeded_rng
from workbench.model.history import client_events, outcome
from workbench.model.options import Options
from workbench.model.record import Record
from workbench.report.console import RED, Console
from workbench.report.diagnostics.template import percent
from workbench.run.runner import run_test
from workbench.search.trial import describe, strict_failure_of
from workbench.search.workers import CORES, Workers

# Each profile is a template for the command line. `x|y` picks one of the alternatives at random,
# and a value that ends in `?` is included half of the time.
PROFILES = {
    "anything": """--node-count 1|2|3|4|5|7 --rate 10|50|100|300 --time-limit 5|10
        --latency 0|1|10|50|100 --nemesis partition?,loss?,duplicate?,pause?,clock?
        --nemesis-interval 0.3|0.8|2|5 --loss 0.01|0.05|0.2 --duplicate 0.01|0.05|0.2""",
    # The leader or one of its links is cut off, while clients read and write on both sides.
    "reads": """--node-count 3|3|5 --rate 20|50|200 --time-limit 10 --latency 0|0|1|2
        --nemesis partition,clock,pause? --nemesis-interval 0.3|0.7|1.2|2
        --partition-kinds one-link|one-link,one|one,one-way""",
    # Leaders change so often that messages of several terms are in flight.
    "election": """--node-count 3|4|5|5|7 --rate 20|100 --time-limit 15 --latency 1|20|50|100
        --latency-dist exponential --nemesis partition,loss,duplicate
        --nemesis-interval 0.3|0.6|1|1.5 --loss 0.1|0.2|0.4 --duplicate 0.05|0.3""",
    # Leaders are cut off before they can commit their entries, so requests are retried and must be
    # deduplicated.
    "dedup": """--node-count 2|3|3|5 --rate 200|500 --time-limit 10 --latency 5|10|20|50
        --nemesis partition,loss,duplicate --nemesis-interval 0.5|0.7|1
        --partition-kinds one,majority,one-way --loss 0.1|0.2|0.3 --duplicate 0.03|0.2""",
    # Paused nodes resume with stale state.
    "pauses": """--node-count 1|3|3|5|7 --concurrency 2n|4n --rate 50|200 --time-limit 10
        --latency 0|1|10|100 --nemesis pause,partition?,clock?,loss?
        --nemesis-interval 0.3|1|2|4""",
    # Faults hit while the cluster is still starting.
    "starts": """--node-count 1|2|3|4|5|7 --rate 50|300 --time-limit 2|4 --latency 0|10|100|300
        --nemesis partition?,loss?,duplicate?,pause?,clock? --nemesis-interval 0.1|0.5|2
        --loss 0.05|0.2|0.4""",
    # Nodes are killed at arbitrary points, and restart from their files.
    "crashes": """--node-count 1|2|3|3|5 --rate 50|200 --time-limit 10 --latency 0|1|10|50
        --nemesis kill,partition?,loss?,duplicate?,pause?,clock? --nemesis-interval 0.3|0.7|2
        --kill-targets one|all|one,minority,majority,all --loss 0.01|0.2 --duplicate 0.01|0.2""",
    # Nodes restart with damaged or missing files, and recover during other faults.
    "corruption": """--node-count 3|3|4|5|7 --rate 50|100 --time-limit 15 --latency 0|1|10|50
        --nemesis corrupt,kill?,partition?,loss?,duplicate?,pause?,clock?
        --nemesis-interval 0.2|0.5|1 --loss 0.01|0.2 --duplicate 0.01|0.2""",
}
COMMON = """--simulate --strict -w lin-kv|lin-kv|txn-list-append|txn-rw-register --concurrency 2n
    --key-count 2|5|10 --max-txn-length 1|4|8 --max-writes-per-key 16|100 --independent-delivery?
    --latency-dist constant|uniform|exponential --uneven?
    --partition-kinds one|majority|one,majority?,majorities-ring?,one-way?,one-link?"""
# Lower raft.py's size limits. With the defaults, a short run would never send a snapshot or evict a
# cached reply.
SMALL_LIMITS = "--constants " + "|".join(
    [
        "MESSAGE_SIZE=1?,SNAPSHOT_THRESHOLD=0,CHUNK_SIZE=300?,SESSION_WINDOW=3000?,BATCH_SIZE=1?",
        "MESSAGE_SIZE=1000?,SNAPSHOT_THRESHOLD=2000?,CHUNK_SIZE=5000?,SESSION_WINDOW=30000?",
        "MAX_BACKLOG=5?,SNAPSHOT_THRESHOLD=500,MAX_SNAPSHOT_LAG=1?,SESSION_WINDOW=3000?",
    ]
)
EXTREME_CLOCKS = "--max-clock-rate 10"  # raft.py's safety must not depend on clocks
# Log lines that prove that these parts of raft.py ran. Each must appear in at least one run.
COVERAGE = {"snapshots installed": "installed a snapshot", "recoveries": "rejoined"}


def profile(seed: int) -> str:
    """Returns the name of the seed's profile."""
    return [*PROFILES][seed % len(PROFILES)]


def is_raft_py(binary: str) -> bool:
    """Whether a program is raft.py, or a mutant of it that has its constants.

    The name counts too, so that renaming a constant makes the soak fail instead of testing less.
    """
    path = Path(binary)
    is_original = path.resolve() == ROOT / "raft.py"
    return is_original or (path.is_file() and b"SNAPSHOT_THRESHOLD" in path.read_bytes())


def arguments(seed: int, binary: str) -> list[str]:
    """Returns the `./maelstrom test` arguments for this seed."""
    rng = seeded_rng(seed, "shape")
    extras = f"{SMALL_LIMITS} {EXTREME_CLOCKS}" if is_raft_py(binary) else ""
    argv = ["--bin", binary, "--seed", str(seed)]
    for template in f"{COMMON} {PROFILES[profile(seed)]} {extras}".split():
        alternative = rng.choice(template.split("|"))
        parts = alternative.split(",")
        chosen = [part for part in parts if not part.endswith("?") or rng.random() < 0.5]
        # An optional flag is dropped, but an empty value stays, because its flag needs one.
        is_dropped_flag = template.startswith("--") and not chosen
        if not is_dropped_flag:
            argv.append(",".join(chosen).replace("?", ""))
    return argv


class SeedResult(NamedTuple):
    """The result of running one seed."""

    seed: int
    operations: int = 0
    # Operations that the store executed, including a failed cas or a read of a missing key.
    served: int = 0
    kind: str = ""  # the class of failure, or "" if the seed passed
    description: str = ""  # may span several lines
    # How often each log line in COVERAGE appeared.
    coverage: dict[str, int] = {}  # noqa: RUF012 (never mutated)


def simulate(options: Options) -> SeedResult:
    """Runs and checks one simulated test."""
    with tempfile.TemporaryDirectory() as name:
        folder = Path(name)
        run = Record(options, folder)
        run_test(run)
        failure = strict_failure_of(run)
        kind = failure.kind if failure else ""
        description = describe(run) if failure else ""
        logs = "".join(log.read_text(errors="replace") for log in folder.glob("node-logs/*"))

    coverage = {name: logs.count(line) for name, line in COVERAGE.items()}
    invoked = sum(op.type == "invoke" for op in client_events(run.history))
    served = sum(outcome(op) in ("ok", "rejected") for op in client_events(run.history))
    return SeedResult(options.seed, invoked, served, kind, description, coverage)


def run_seed(binary: str, seed: int) -> SeedResult:
    """Runs one seed. An exception in the workbench is reported as a failure of that seed."""
    gc.collect()  # raft.py turns off full collections, so earlier runs would stay in memory
    try:
        return simulate(flags.parse(arguments(seed, binary)))
    except Exception:
        return SeedResult(seed, kind="workbench-bug", description=traceback.format_exc())


def run_in_subprocess(binary: str, seed: int) -> SeedResult:
    """Runs one seed in a subprocess.

    A simulation installs signal handlers, which only a main thread can do, and Dask runs its tasks
    on other threads.
    """
    code = (
        f"import json; from tools import soak; print(json.dumps(soak.run_seed({binary!r}, {seed})))"
    )
    done = subprocess.run([sys.executable, "-c", code], stdout=subprocess.PIPE, check=True)
    return SeedResult(*json.loads(done.stdout))


def run_locally(binary: str, seeds: range, size: int) -> Generator[SeedResult, None, None]:
    """Yields the results of the seeds as they finish, running `size` of them at a time."""

    def run(seed: int, path: Path) -> SeedResult:
        tempfile.tempdir = str(path.parent)  # which is removed even if the worker is killed
        return run_seed(binary, seed)

    waiting = deque(seeds)
    with closing(Workers(Path(tempfile.mkdtemp()), run)) as workers:
        while waiting or workers.running:
            while waiting and len(workers.running) < size:
                seed = waiting.popleft()
                workers.submit(seed, tag=seed)
            for result, seed in workers.finished(timeout=None):
                yield result or SeedResult(seed, kind="worker-died", description="its worker died")


def run_on_dask(binary: str, seeds: range, address: str) -> Generator[SeedResult, None, None]:
    """Yields the results from the Dask scheduler at `address`. Exits if it cannot connect."""
    try:
        executor = import_module("distributed").Client(address).get_executor()
    except (ImportError, OSError, ValueError) as error:
        sys.exit(f"soak: --dask {address}: {error} (--dask requires `pip install distributed`)")
    yield from executor.map(partial(run_in_subprocess, binary), seeds)


class Totals:
    """The sums over the seeds that have finished."""

    def __init__(self, planned_seeds: int) -> None:
        self._planned_seeds = planned_seeds
        self._start = time.monotonic()
        self.seeds = self.operations = self.served = 0
        self.failures = Counter[str]()  # counts by class of failure
        self.coverage = Counter(dict.fromkeys(COVERAGE, 0))

    def add(self, result: SeedResult) -> None:
        self.seeds += 1
        self.operations += result.operations
        self.served += result.served
        self.coverage.update(result.coverage)
        if result.kind:
            self.failures[result.kind] += 1

    def progress_line(self) -> str:
        seconds = max(time.monotonic() - self._start, 0.001)
        pace = 60 * self.seeds / seconds
        # A low share means that the cluster was mostly unavailable, so the runs tested little.
        share = self.served / max(self.operations, 1)
        return (
            f"{self.seeds:,} of {self._planned_seeds:,} seeds, {pace:,.0f} per minute, "
            f"{self.operations:,} operations, {percent(share)} served"
        )


def print_failure(console: Console, result: SeedResult, binary: str) -> None:
    """Prints why a seed failed, and the command that reproduces it."""
    command = shlex.join(["./maelstrom", "test", *arguments(result.seed, binary)])
    name = f"seed {result.seed} ({profile(result.seed)})"
    console.print(f"{name}: {result.description}\n    {command}", RED)
    console.flush()


def print_summary(console: Console, totals: Totals) -> None:
    console.progress("")
    console.print(totals.progress_line())
    for kind, total in totals.failures.most_common():
        console.print(f"{total:>6} failed: {kind}", RED)
    if totals.seeds and not totals.failures:
        console.print("No seed failed.")


def check_coverage(console: Console, coverage: Counter[str]) -> bool:
    """Prints how often each line in COVERAGE was logged. Returns whether all of them were."""
    console.print(", ".join(f"{total:,} {name}" for name, total in coverage.items()))
    is_covered = all(coverage.values())
    if not is_covered:
        console.print("Some code was never exercised (see the 0 above). Try more seeds.", RED)
    return is_covered


def _parser() -> Parser:
    parser = Parser(prog="soak", description=__doc__, allow_abbrev=False)
    add = parser.add_argument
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
        default=CORES,
        metavar="N",
        help="number of processes; default: one per core",
    )
    add(
        "--dask",
        default="",
        metavar="ADDRESS",
        help="run on the Dask cluster at this address, such as tcp://host:8786; start its workers "
        "in a clone of this repository, with PYTHONPATH=.:tests",
    )
    return parser


def main(argv: list[str]) -> int:
    """Runs the seeds, and returns the exit status."""
    args = _parser().parse_args(argv)
    flags.parse(arguments(args.first, args.bin))  # exits if the binary does not exist

    seeds = range(args.first, args.first + args.seeds)
    if args.dask:
        results = run_on_dask(args.bin, seeds, args.dask)
    else:
        results = run_locally(args.bin, seeds, args.workers)

    console = Console()
    totals = Totals(args.seeds)
    progress_shown_at = time.monotonic()
    is_interrupted = False
    try:
        with interruptible(), closing(results):
            for result in results:
                totals.add(result)
                if result.kind:
                    print_failure(console, result, args.bin)
                if time.monotonic() - progress_shown_at >= console.progress_interval:
                    progress_shown_at = time.monotonic()
                    console.progress(totals.progress_line())
    except Interrupted as interrupt:
        console.print(f"Stopped by {interrupt}")
        is_interrupted = True

    print_summary(console, totals)
    is_covered = True
    if is_raft_py(args.bin):
        is_covered = check_coverage(console, totals.coverage)
    console.flush()
    console.close()

    if is_interrupted:
        return 130
    return 0 if is_covered and not totals.failures else 1


if __name__ == "__main__":
    sys.exit(main(sys.argv[1:]))
