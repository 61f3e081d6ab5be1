"""The options of `./maelstrom test`: their values, and the errors for wrong ones."""

from __future__ import annotations

from pathlib import Path

import pytest

from workbench.cli import command_line
from workbench.cli.flags import for_test_number
from workbench.model.options import JEPSEN_KINDS, KILL_TARGETS, Options, to_argv

ROOT = Path(__file__).resolve().parents[3]
BIN = ("--bin", str(ROOT / "raft.py"))


def parse(*words: str) -> Options:
    return command_line.parse([*BIN, *words])


def test_the_defaults_are_maelstroms() -> None:
    given = parse()
    assert (given.workload, given.time_limit, given.rate) == ("lin-kv", 60, 5)
    assert (given.latency, given.latency_dist, given.topology) == (0, "constant", "grid")
    assert (given.nemesis, given.nemesis_interval) == ((), 10)
    assert (given.partition_kinds, given.kill_targets) == (tuple(JEPSEN_KINDS), tuple(KILL_TARGETS))
    assert (given.availability, given.test_count, given.args) == (None, 1, ())
    assert not (given.log_stderr or given.log_net_send or given.log_net_recv or given.simulate)
    assert given.node_ids == ["n1", "n2", "n3", "n4", "n5"]


def test_nodes_are_named_as_in_jepsen_or_numbered(tmp_path: Path) -> None:
    (tmp_path / "nodes").write_text("x\ny\n")

    def named(*words: str) -> list[str]:
        given = parse(*words)
        again = command_line.parse(to_argv(given))
        assert again.node_ids == given.node_ids and again.concurrency == given.concurrency
        return given.node_ids

    assert named("--node-count", "5") == ["n0", "n1", "n2", "n3", "n4"]
    assert named("--nodes", "n1") == ["n1"]
    assert named("--nodes", "b, a", "--node-count", "2") == ["n0", "n1"]
    words = ["-n", "n7", "--node", "n8", "--nodes", "b, a", "--nodes-file", str(tmp_path / "nodes")]
    assert named(*words) == ["x", "y", "b", "a", "n7", "n8"]


def test_options_of_jepsen_that_have_no_effect_are_accepted_with_the_reason() -> None:
    given = parse("--username", "root", "--no-ssh", "--leave-db-running", "--rate", "3", "x")
    assert (given.rate, given.args) == (3, ("x",))
    local = "has no effect: the nodes run on this machine, without SSH"
    assert {f"--username {local}", f"--no-ssh {local}"} < {*given.notes}
    assert "--leave-db-running has no effect: the nodes end with the test" in given.notes


def test_options_of_the_test_that_go_to_the_nodes_are_named() -> None:
    note = "options of the test belong before --; the nodes get --rate, --node-count"
    assert note in parse("--", "x", "--rate=9", "--node-count", "3", "--seed", "-h").notes
    assert not any("belong" in note for note in parse("--rate", "9", "--", "--seed").notes)


@pytest.mark.parametrize("words", ["-w kafka --help", "-h --rate 5 --workload=kafka"])
def test_help_for_a_workload_explains_it(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit, match="0"):
        command_line.parse(words.split())
    out = capsys.readouterr().out
    assert out.startswith("kafka: a log of messages for each key.")
    assert out.endswith("\nOptions: ./maelstrom test --help\n")


WRONG = {
    "--rate=-0.1": "argument --rate: must be a number from 0 to 10,000,000,000, not '-0.1'",
    "--rate=nan": "not 'nan'",
    "--nemesis-interval=0": "must be a number from 0.001 to 10,000,000,000, not '0'",
    "--loss=1.01": "argument --loss: must be a number from 0 to 1, not '1.01'",
    "--node-count=0": "must be a whole number from 1 to 250, not '0'",
    "--node-count=251": "must be a whole number from 1 to 250, not '251'",
    f"--node-count={'9' * 5000}": f"must be a whole number from 1 to 250, not '{'9' * 100}'",
    "--seed=-1": "must be a whole number from 0 to 10,000,000,000, not '-1'",
    "--nemesis=kill,flood,fire": "unknown: flood, fire; choose from partition, loss",
    "--nemesis=kill,clock": "--nemesis clock needs --simulate",
    "--partition-kinds=,": "needs at least one of one, majority",
    "--kill-targets=,": "needs at least one of one, minority",
    "--topology=ring": "invalid choice: 'ring'",
    "--constants=TICK=1": "--constants needs --simulate",
    "--simulate --constants=TICK": "must be NAME=NUMBER,NAME=NUMBER, not 'TICK'",
    "--availability=most": "must be a number from 0 to 1, not 'most'",
    "--concurrency=2x": "must be a whole number, and may end in n",
    "--concurrency=2001n": "make 1 to 10,000 clients, not '2001n'",
    "--node-count=3 --concurrency=1n": "makes 3 clients, but lin-kv needs a multiple of 6",
    "--nodes=a,c1": "argument --nodes: a node cannot be named 'c1': take names such as n1, but not",
    "-n seq-kv": "a node cannot be named 'seq-kv'",
    "--time 3": "arguments: --time 3; did you mean --time-limit?\n",  # no option can be shortened
    "--bin nowhere": "--bin nowhere does not exist",
    "--bin /": "--bin / is a folder",
    f"--bin {ROOT}/tests/nodes": "is a folder; did you mean --bin ",
    f"--bin {ROOT}/README.md": "README.md, or give the program that is compiled from it",
}


@pytest.mark.parametrize("words", WRONG)
def test_a_wrong_option_is_refused(words: str, capsys: pytest.CaptureFixture[str]) -> None:
    with pytest.raises(SystemExit) as caught:
        parse(*words.split())
    assert caught.value.code == 255
    assert WRONG[words] in capsys.readouterr().err


def test_names_count_once() -> None:
    assert parse("--nemesis", "kill, ,pause , kill").nemesis == ("kill", "pause")


def test_constants_are_whole_numbers_or_not() -> None:
    given = parse("--simulate", "--constants", "MESSAGE_SIZE=20,TICK=2.0").constants
    assert [*map(repr, dict(given).values())] == ["20", "2.0"]


def test_clients_are_a_number_or_as_many_for_each_node() -> None:
    def clients(*words: str) -> int:
        return parse("--node-count", "3", *words).concurrency

    assert [clients("--concurrency", text) for text in ("6", "2n", "4n")] == [6, 6, 12]
    assert (clients(), clients("-w", "echo")) == (6, 3)  # lin-kv needs 2n, and says so
    assert "no --concurrency: lin-kv takes 2n, 10 clients" in parse().notes


def test_availability_is_total_or_a_fraction() -> None:
    assert [parse("--availability", text).availability for text in ("total", "0.9")] == [1, 0.9]


def test_the_command_is_kept_with_its_seed() -> None:
    given = parse("--", "--data-dir", "x", "--")
    assert given.args == ("--data-dir", "x", "--") and given.seed != parse().seed
    seed = ("--seed", str(given.seed))
    assert given.command == ("./maelstrom", "test", *BIN, *seed, "--", "--data-dir", "x", "--")


def test_words_that_are_no_options_go_to_the_binary() -> None:
    assert parse("Fifo", "1", "--rate", "3", "--", "x").args == ("Fifo", "1", "x")


def test_each_test_of_a_series_has_the_next_seed_and_a_command_that_repeats_it() -> None:
    given = parse("--seed", "3", "--test-count", "3", "--", "x")
    third = for_test_number(given, 2)
    again = command_line.parse(third.command[2:])
    assert (third.seed, again.seed, again.test_count, again.args) == (5, 5, 1, ("x",))


def test_operations_are_printed_in_short_runs_or_with_verbose() -> None:
    def shows(*words: str) -> bool:
        return parse("--rate", "10", *words).shows_operations

    assert shows("--time-limit", "2") and not shows("--time-limit", "3")
    assert shows("--time-limit", "21", "-v")
