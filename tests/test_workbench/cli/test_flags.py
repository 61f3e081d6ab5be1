"""Parsing the flags of `./maelstrom test`."""

from __future__ import annotations

from pathlib import Path

import pytest

from support import ROOT
from workbench.cli import flags
from workbench.cli.test import nth_test
from workbench.model.options import JEPSEN_KINDS, KILL_TARGETS, Options, to_argv

BIN = ("--bin", str(ROOT / "raft.py"))


def parse(*args: str) -> Options:
    return flags.parse([*BIN, *args])


def test_defaults_match_maelstrom() -> None:
    options = parse()
    assert (options.workload, options.time_limit, options.rate) == ("lin-kv", 60, 5)
    assert (options.latency, options.latency_dist, options.topology) == (0, "constant", "grid")
    assert (options.nemesis, options.nemesis_interval) == ((), 10)
    assert (options.partition_kinds, options.kill_targets) == (
        tuple(JEPSEN_KINDS),
        tuple(KILL_TARGETS),
    )
    assert (options.availability, options.test_count, options.args) == (None, 1, ())
    assert not (
        options.log_stderr or options.log_net_send or options.log_net_recv or options.simulate
    )
    assert options.node_ids == ["n1", "n2", "n3", "n4", "n5"]


def test_node_names(tmp_path: Path) -> None:
    (tmp_path / "nodes").write_text("x\ny\n")

    def named(*args: str) -> list[str]:
        options = parse(*args)
        again = flags.parse(to_argv(options))
        assert again.node_ids == options.node_ids and again.concurrency == options.concurrency
        return options.node_ids

    assert named("--node-count", "5") == ["n0", "n1", "n2", "n3", "n4"]
    assert named("--nodes", "n1") == ["n1"]
    assert named("--nodes", "b, a", "--node-count", "2") == ["n0", "n1"]
    args = ["-n", "n7", "--node", "n8", "--nodes", "b, a", "--nodes-file", str(tmp_path / "nodes")]
    assert named(*args) == ["x", "y", "b", "a", "n7", "n8"]


def test_ignored_jepsen_flags_produce_a_note() -> None:
    options = parse("--username", "root", "--no-ssh", "--leave-db-running", "--rate", "3", "x")
    assert (options.rate, options.args) == (3, ("x",))
    local = "has no effect: nodes run locally, without SSH"
    assert {f"--username {local}", f"--no-ssh {local}"} < {*options.notes}
    assert (
        "--leave-db-running has no effect: nodes are always stopped after the test" in options.notes
    )


def test_flags_misplaced_after_the_dashes_produce_a_note() -> None:
    note = "passing --rate, --node-count to the nodes; test options go before --"
    assert note in parse("--", "x", "--rate=9", "--node-count", "3", "--seed", "-h").notes
    assert not any("passing" in note for note in parse("--rate", "9", "--", "--seed").notes)


@pytest.mark.parametrize("args", ["-w kafka --help", "-h --rate 5 --workload=kafka"])
def test_help_with_a_workload_describes_the_workload(
    args: str, capsys: pytest.CaptureFixture[str]
) -> None:
    with pytest.raises(SystemExit, match="0"):
        flags.parse(args.split())
    out = capsys.readouterr().out
    assert out.startswith("kafka: ")
    assert out.endswith("\nOptions: ./maelstrom test --help\n")


USAGE_ERRORS = {
    "--rate=-0.1": "argument --rate: must be a number from 0 to 10,000,000,000, not '-0.1'",
    "--rate=nan": "not 'nan'",
    "--nemesis-interval=0": "must be a number from 0.001 to 10,000,000,000, not '0'",
    "--loss=1.01": "argument --loss: must be a number from 0 to 1, not '1.01'",
    "--node-count=0": "must be an integer from 1 to 250, not '0'",
    "--node-count=251": "must be an integer from 1 to 250, not '251'",
    f"--node-count={'9' * 5000}": f"must be an integer from 1 to 250, not '{'9' * 40}…",
    "--seed=-1": "must be an integer from 0 to 10,000,000,000, not '-1'",
    "--nemesis=kill,flood,fire": "must be a comma-separated list of partition, loss",
    "--nemesis=kill,clock": "--nemesis clock requires --simulate",
    "--partition-kinds=,": "list of one, majority",
    "--kill-targets=,": "list of one, minority",
    "--topology=ring": "invalid choice: 'ring'",
    "--search=9 --operations=[0,0,:echo,1]": "--search cannot be used with --operations",
    "--search=9 --trial": "--search cannot be used with --trial",
    "--constants=TICK=1": "--constants requires --simulate",
    "--simulate --constants=TICK": "must be NAME=NUMBER,..., not 'TICK'",
    "--availability=most": "must be a number from 0 to 1, not 'most'",
    "--concurrency=2x": "must be a total such as 10, or a number per node",
    "--concurrency=2001n": "gives 1 to 10,000 clients, not '2001n'",
    "--node-count=3 --concurrency=1n": "gives 3 clients, but lin-kv needs a multiple of 6",
    "--nodes=a,c1": "argument --nodes: invalid node name 'c1'",
    "-n seq-kv": "invalid node name 'seq-kv'",
    # Flags cannot be abbreviated.
    "--time 3": "arguments: --time 3; did you mean --time-limit?\n",
    "--unreplicated": "\nArguments for the node go after --.\n",
    "--bin nowhere": "--bin nowhere does not exist",
    "--bin /": "--bin / is a folder",
    f"--bin {ROOT}/README.md": "README.md is not executable",
}


@pytest.mark.parametrize("args", USAGE_ERRORS)
def test_usage_errors(args: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        parse(*args.split())
    assert caught.value.code == 255
    assert USAGE_ERRORS[args] in capsys.readouterr().err


def test_lists_ignore_blanks_and_duplicates() -> None:
    assert parse("--nemesis", "kill, ,pause , kill").nemesis == ("kill", "pause")


def test_constants_keep_their_numeric_type() -> None:
    options = parse("--simulate", "--constants", "MESSAGE_SIZE=20,TICK=2.0").constants
    assert [*map(repr, dict(options).values())] == ["20", "2.0"]


def test_concurrency_is_a_total_or_per_node() -> None:
    def clients(*args: str) -> int:
        return parse("--node-count", "3", *args).concurrency

    assert [clients("--concurrency", text) for text in ("6", "2n", "4n")] == [6, 6, 12]
    assert (clients(), clients("-w", "echo")) == (6, 3)
    assert "using --concurrency 2n, the default for lin-kv" in parse().notes


def test_availability_is_total_or_a_fraction() -> None:
    assert [parse("--availability", text).availability for text in ("total", "0.9")] == [1, 0.9]


def test_an_empty_availability_is_no_requirement() -> None:
    assert parse("--availability", "").availability is None


def test_the_recorded_command_includes_the_seed() -> None:
    options = parse("--", "--data-dir", "x", "--")
    assert options.args == ("--data-dir", "x", "--") and options.seed != parse().seed
    seed = ("--seed", str(options.seed))
    assert options.command == ("./maelstrom", "test", *BIN, *seed, "--", "--data-dir", "x", "--")


def test_positional_arguments_are_passed_to_the_binary() -> None:
    assert parse("Fifo", "1", "--rate", "3", "--", "x").args == ("Fifo", "1", "x")


def test_each_repetition_of_a_test_has_its_own_seed_and_command() -> None:
    options = parse("--seed", "3", "--test-count", "3", "--", "x")
    third = nth_test(options, 2)
    again = flags.parse(third.command[2:])
    assert (third.seed, again.seed, again.test_count, again.args) == (5, 5, 1, ("x",))


def test_operations_are_printed_in_short_runs_or_with_verbose() -> None:
    def shows(*args: str) -> bool:
        return parse("--rate", "10", *args).shows_operations

    assert shows("--time-limit", "2") and not shows("--time-limit", "3")
    assert shows("--time-limit", "21", "-v")
