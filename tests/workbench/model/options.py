"""The options of a test, with Maelstrom's names and defaults.

The help texts in `cli/flags.py` and `cli/check.py` describe the options that have a flag.
"""

from __future__ import annotations

import json
import os
import sys
from dataclasses import MISSING, dataclass, field, fields
from pathlib import Path
from typing import Any

DEFAULT_WORKLOAD = "lin-kv"  # also assumed for a history that matches several workloads
DEFAULT_NODES = ("n1", "n2", "n3", "n4", "n5")
# The number of configurations that the lin-kv checker may explore. Each uses about 400 bytes.
DEFAULT_BUDGET = 1_200_000
CAS_NO_EFFECT, CAS_MISMATCH = "nothing", "mismatch"  # the values of --failed-cas
JEPSEN_KINDS = ("one", "majority", "majorities-ring", "minority-third")  # partition kinds
KILL_TARGETS = ("one", "minority", "majority", "all")
KILLING_FAULTS = {"kill", "corrupt"}
DATA_DIR_VARIABLE = "MAELSTROM_DATA_DIR"
MAX_PRINTED_OPS = 20  # a run with more operations prints them only with --verbose
FLAG_NAMES = {"workload": "-w", "schedule": "--operations"}  # other flags are named after fields


@dataclass(frozen=True, kw_only=True)
class Settings:
    """The options that workloads and checkers read, shared by the `test` and `check` commands."""

    node_count: int = 1
    topology: str = "grid"
    key_count: int = 10  # keys in use by transactions at any one time
    max_txn_length: int = 4  # in micro-operations
    max_writes_per_key: int = 16  # a key is replaced by a new one after this many writes
    consistency_models: tuple[str, ...] = ("strict-serializable",)
    lenient: bool = False  # whether lin-kv ignores error 20, as the real Maelstrom does
    recovery: float = 10.0  # seconds without faults before the final reads
    budget: int = DEFAULT_BUDGET  # the lin-kv checker's search limit, per key
    initial_value: Any = None  # a register's value before any write; None if the key is absent
    failed_cas: str = CAS_NO_EFFECT


@dataclass(frozen=True, kw_only=True)
class Options(Settings):
    """The options of `maelstrom test`. Times are in seconds, except `latency`, which is in ms."""

    workload: str = DEFAULT_WORKLOAD
    bin: Path
    args: tuple[str, ...] = ()  # passed to the binary
    node_count: int = field()  # required; field() removes the default inherited from Settings
    nodes: tuple[str, ...] = DEFAULT_NODES  # node names; empty if --node-count is given
    concurrency: int
    time_limit: float = 60
    rate: float = 5
    seed: int
    schedule: str = ""  # operations to run instead of random ones (--operations)
    simulate: bool = False
    constants: tuple[tuple[str, float], ...] = ()  # module constants to override in a simulation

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

    command: tuple[str, ...] = ()  # the command line that the user typed, with --seed added
    notes: tuple[str, ...] = ()  # messages about implied or ignored flags, printed at startup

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
    def may_reject_everything(self) -> bool:
        """Whether the test is so short that correct nodes may reject all of its operations."""
        return self.trial or bool(self.schedule)

    @property
    def shows_operations(self) -> bool:
        """Whether each operation is printed as it happens."""
        has_few_operations = self.rate * self.time_limit <= MAX_PRINTED_OPS
        return self.verbose or (has_few_operations and not (self.trial or self.schedule))

    def node_of(self, process: int) -> str:
        """Returns the node to which a client process sends its requests."""
        return self.node_ids[process % self.concurrency % self.node_count]


DEFAULTS = {
    option.name: option.default for option in fields(Options) if option.default is not MISSING
}


def launcher() -> str:
    """Returns the launcher's path as the user typed it."""
    return sys.argv[0] if Path(sys.argv[0]).name == "maelstrom" else "./maelstrom"


def shown_path(path: Path) -> str:
    """Returns a path for a printed command: relative, if it is under the working directory."""
    relative = os.path.relpath(path)
    return str(path) if relative.startswith("..") else relative


def to_argv(options: Options) -> list[str]:
    """Returns the `./maelstrom test` arguments that reproduce these options, omitting defaults.

    The workload is always named.
    """
    # The two empty entries move -w and --bin to the front of the command line.
    values = {"workload": "", "bin": "", **vars(options)}
    values["bin"] = shown_path(options.bin)
    values["data_dirs"] = options.data_dirs and KILLING_FAULTS.isdisjoint(options.nemesis)
    values["constants"] = tuple(f"{name}={json.dumps(n)}" for name, n in options.constants)
    values["trial"] = options.trial and not options.schedule  # --operations implies it
    redundant = "node_count" if len(options.nodes) == options.node_count else "nodes"
    omitted = {redundant, "args", "recovery", "command", "notes"}

    argv = []
    for name, value in values.items():
        if name in omitted:
            continue
        if name == "workload" or value != DEFAULTS.get(name):
            argv += _flag_arguments(name, value)
    if options.args:
        argv += ["--", *options.args]
    return argv


def _flag_arguments(name: str, value: Any) -> list[str]:
    """Returns the arguments that set one field of `Options`, such as ["--time-limit", "5"]."""
    flag = FLAG_NAMES.get(name, "--" + name.replace("_", "-"))
    if value is True:
        return [flag]
    if isinstance(value, list | tuple):
        separator = " , " if name == "consistency_models" else ","
        return [flag, separator.join(value)]
    if isinstance(value, float):
        return [flag, f"{value:g}"]
    return [flag, str(value)]
