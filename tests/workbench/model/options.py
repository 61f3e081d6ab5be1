"""The options of a test, with Maelstrom's names and defaults. `cli/flags.py` describes each one."""

from __future__ import annotations

import json
import os
import sys
from dataclasses import MISSING, dataclass, field, fields
from pathlib import Path
from typing import Any

DEFAULT_WORKLOAD = "lin-kv"  # without -w, and for a history that fits several workloads
DEFAULT_NODES = ("n1", "n2", "n3", "n4", "n5")
DEFAULT_BUDGET = 1_200_000  # configurations of the lin-kv checker; each takes some 400 bytes
CAS_NO_EFFECT, CAS_MISMATCH = "nothing", "mismatch"  # meanings of a failed cas without an error
JEPSEN_KINDS = ("one", "majority", "majorities-ring", "minority-third")  # of partitions
KILL_TARGETS = ("one", "minority", "majority", "all")
KILLING_FAULTS = {"kill", "corrupt"}
DATA_DIR_VARIABLE = "MAELSTROM_DATA_DIR"
MAX_PRINTED_OPS = 20  # a run with more operations prints them only with --verbose


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The options that a workload and its checker read. `maelstrom check` has only these."""

    node_count: int = 1
    topology: str = "grid"
    key_count: int = 10  # keys that transactions use at a time
    max_txn_length: int = 4  # in micro-operations
    max_writes_per_key: int = 16  # then a new key replaces it
    consistency_models: tuple[str, ...] = ("strict-serializable",)
    lenient: bool = False  # whether lin-kv ignores error 20, as the real Maelstrom does
    recovery: float = 10.0  # seconds without faults before the final reads
    budget: int = DEFAULT_BUDGET  # for each key of lin-kv
    initial_value: Any = None  # of a register; None for an absent key
    failed_cas: str = CAS_NO_EFFECT


@dataclass(frozen=True, kw_only=True)
class Options(Settings):
    """The options of `maelstrom test`. Times are in seconds, except `latency`, which is in ms."""

    workload: str = DEFAULT_WORKLOAD
    bin: Path
    args: tuple[str, ...] = ()  # for the binary
    node_count: int = field()  # without the default of Settings
    nodes: tuple[str, ...] = DEFAULT_NODES  # their names, unless --node-count is given
    concurrency: int
    time_limit: float = 60
    rate: float = 5
    seed: int
    operations: str = ""  # a schedule that replaces generated operations
    simulate: bool = False
    constants: tuple[tuple[str, float], ...] = ()  # overrides in a simulated program

    latency: float = 0
    latency_dist: str = "constant"
    uneven: bool = False
    independent_delivery: bool = False
    nemesis: tuple[str, ...] = ()
    nemesis_interval: float = 10
    partition_kinds: tuple[str, ...] = JEPSEN_KINDS
    kill_targets: tuple[str, ...] = KILL_TARGETS
    loss: float = 0.03
    duplicate: float = 0.03
    max_clock_rate: float = 1.04
    data_dirs: bool = False

    availability: float | None = None
    strict: bool = False
    search: float | None = None
    trial: bool = False
    test_count: int = 1

    verbose: bool = False
    quiet: bool = False
    log_stderr: bool = False
    log_net_send: bool = False
    log_net_recv: bool = False

    command: tuple[str, ...] = ()  # as the user typed it, plus the seed
    notes: tuple[str, ...] = ()  # on flags that were chosen for the user, or have no effect

    @property
    def node_ids(self) -> list[str]:
        """The names of the nodes: `nodes` if it has `node_count` names, else n0, n1, ..."""
        is_named = len(self.nodes) == self.node_count
        return [*self.nodes] if is_named else [f"n{number}" for number in range(self.node_count)]

    @property
    def has_data_dirs(self) -> bool:
        """Whether each node gets a folder for state that must survive a kill."""
        return self.data_dirs or not KILLING_FAULTS.isdisjoint(self.nemesis)

    @property
    def is_trial(self) -> bool:
        """Whether the test has so few operations that correct nodes may reject them all."""
        return self.trial or bool(self.operations)

    @property
    def shows_operations(self) -> bool:
        has_few_operations = self.rate * self.time_limit <= MAX_PRINTED_OPS
        return self.verbose or (has_few_operations and not self.is_trial)

    def node_of(self, process: int) -> str:
        """Returns the node that a process talks to."""
        return self.node_ids[process % self.concurrency % self.node_count]


DEFAULTS = {each.name: each.default for each in fields(Options) if each.default is not MISSING}


def launcher() -> str:
    """Returns the launcher's path as the user typed it."""
    return sys.argv[0] if Path(sys.argv[0]).name == "maelstrom" else "./maelstrom"


def to_argv(options: Options) -> list[str]:
    """Returns the shortest arguments of `./maelstrom test` that select these options."""
    path = os.path.relpath(options.bin)
    values = {"workload": "", "bin": "", **vars(options)}  # these two come first
    values["bin"] = options.bin if path.startswith("..") else path
    values["data_dirs"] = options.data_dirs and KILLING_FAULTS.isdisjoint(options.nemesis)
    values["constants"] = tuple(f"{name}={json.dumps(n)}" for name, n in options.constants)
    unused = "node_count" if len(options.nodes) == options.node_count else "nodes"
    argv = []
    for name, value in values.items():
        if name in (unused, "args", "recovery", "command", "notes") or value == DEFAULTS.get(name):
            continue
        argv.append("-w" if name == "workload" else f"--{name.replace('_', '-')}")
        if isinstance(value, list | tuple):
            value = (" , " if name == "consistency_models" else ",").join(value)
        if value is not True:
            argv.append(f"{value:g}" if isinstance(value, float) else str(value))
    return [*argv, "--", *options.args] if options.args else argv
