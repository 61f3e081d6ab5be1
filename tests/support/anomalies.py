"""Minimal histories for each anomaly, and the finding that the checker must report for each."""

from __future__ import annotations

from typing import Any

from workbench.model.edn import Keyword, Symbol, read_forms
from workbench.model.finding import Code
from workbench.model.history import Op
from workbench.model.options import Settings
from workbench.model.verdict import Verdict
from workbench.workloads import check_history


def history(text: str) -> list[Op]:
    """Parses lines such as `0 invoke read nil` into events that are 1 ms apart.

    An error code may follow the value. Every read is marked as a final read (`:final? true`).
    """
    ops = []
    for index, line in enumerate(text.strip().splitlines()):
        process, type, f, rest = line.split(maxsplit=3)
        value, error, *_ = *(form for _, form in read_forms(rest)), None
        extras = {Keyword("final?"): True} if f == "read" else None
        ops.append(Op(int(process), type, f, value, index * 10**6, index, error, extras))
    return ops


def one_by_one(*ops: str) -> str:
    """Returns the events of sequential ok operations, each given as `0 read 3`."""
    split = (op.split(maxsplit=1) for op in ops)
    return "".join(f"{process} {type} {op}\n" for process, op in split for type in ("invoke", "ok"))


def at_once(*txns: str) -> str:
    """Returns the events of concurrent ok transactions."""
    return "".join(
        f"{process} {type} txn {txn}\n"
        for type in ("invoke", "ok")
        for process, txn in enumerate(txns)
    )


def failed(op: str) -> str:
    """Returns the events of a failed operation, given as `write 3`."""
    return f"9 invoke {op}\n9 fail {op}\n"


def sent(offset: int, message: int) -> str:
    """Returns a kafka send to key "k", for `one_by_one`."""
    return f'0 send [[:send "k" [{offset} {message}]]]'


def polled(process: int, *pairs: str) -> str:
    """Returns a kafka poll of key "k", for `one_by_one`. Each pair is `[offset message]`."""
    return f'{process} poll [[:poll {{"k" [{" ".join(pairs)}]}}]]'


LOG = sent(0, 10), sent(1, 11), sent(5, 12)
POLL_ALL = polled(2, "[0 10]", "[1 11]", "[5 12]")
MANY_UNKNOWN_ADDS = "".join(f"0 invoke add {3**n}\n0 info add {3**n}\n" for n in range(20))
DIRTY_UPDATE = failed("txn [[:append 1 1]]") + one_by_one(
    "0 txn [[:append 1 2]]", "1 txn [[:r 1 [1 2]]]"
)


WROTE_1 = one_by_one("0 write 1")
SKEW = at_once("[[:append 1 1] [:append 2 1]]", "[[:r 1 [1]] [:r 2 nil]]")


class Example:
    """A history, and the code and fields of a finding that its checker must report."""

    def __init__(
        self, text: str, code: Code, settings: Settings | None = None, **fields: Any
    ) -> None:
        self.text, self.code, self.settings, self.fields = text, code, settings, fields

    def check(self, workload: str) -> Verdict:
        return check_history(workload, history(self.text), self.settings)


EXAMPLES = {
    "echo": [
        Example(
            "0 invoke echo 1\n0 ok echo 2\n" + one_by_one("1 echo 2"),
            "echo-mismatch",
            events=[1],
            values=[1, 2],
            is_swapped=True,
        ),
        Example(failed("echo 1") + one_by_one("1 echo 2"), "echo-failed", failures=1, total=2),
    ],
    "unique-ids": [
        Example(
            one_by_one("0 generate 7", "1 generate 7"),
            "duplicate-id",
            values=[7],
            events=[1, 3],
        ),
        Example(one_by_one("0 generate 7", '1 generate "a"'), "unordered-ids", values=["a", 7]),
    ],
    "lin-kv": [
        Example(
            "0 invoke write 1\n0 fail write 1 :no-table\n" * 3,
            "no-ok-operations",
            error=":no-table",
            times=3,
        ),
        Example(
            one_by_one("0 write [0 1]", "1 write [0 3]") + "2 invoke read [0 nil]\n2 ok read [0 1]",
            "stale-read",
            keys=[0],
            values=[1, 3],
            events=[4, 2],
        ),
        Example(
            WROTE_1 + "1 invoke read nil\n1 fail read nil 20",
            "stale-read",
            case="absent",
            events=[2, 0],
            needs_error_20=True,
        ),
        Example(
            WROTE_1 + "1 invoke cas [2 3]\n1 fail cas [2 3] 20", "non-linearizable", case="absent"
        ),
        Example(
            WROTE_1 + "1 invoke cas [1 3]\n1 fail cas [1 3] 22",
            "non-linearizable",
            case="mismatch",
            severity="warning",
            states=[[1, 0]],
        ),
        Example(
            WROTE_1 + one_by_one("1 cas [2 4]"), "non-linearizable", case="cas", values=[2, 4, 1]
        ),
        Example(
            one_by_one("0 read 1"), "non-linearizable", case="read", states=[[Symbol("absent")]]
        ),
        Example(
            one_by_one("0 read 0"), "non-linearizable", Settings(initial_value=1), states=[[1]]
        ),
        Example(
            "1 invoke write 1\n2 invoke write 2\n1 ok write 1\n2 ok write 2\n"
            + one_by_one("0 read 9"),
            "non-linearizable",
            states=[[1, 0], [2, 1]],
            events=[4, 0, 1],
        ),
        Example(
            "".join(f"{n} {type} write {n}\n" for type in ("invoke", "ok") for n in (1, 2, 3))
            + one_by_one("0 read 9"),
            "non-linearizable",
            states=[[1], [2], [3]],
            events=[6],
        ),
        Example(
            "".join(f"{n} invoke write {n}\n{n} info write {n}\n" for n in (3, 4, 5))
            + WROTE_1
            + one_by_one("1 read 9"),
            "non-linearizable",
            states=[[1, 6]],
            unknown_writes=3,
        ),
        # The write of 2 has not completed, so only the first read proves that it took effect.
        Example(
            WROTE_1 + "0 invoke write 2\n" + one_by_one("1 read 2", "2 read 1") + "0 ok write 2",
            "non-linearizable",
            states=[[2, 2, 3]],
        ),
        Example(
            WROTE_1 + failed("write 6") + one_by_one("2 read 6"), "non-linearizable", failed_write=2
        ),
        Example(WROTE_1 * 3, "inconclusive", Settings(budget=1), case="over-budget", budget=1),
    ],
    "g-set": [
        Example("", "inconclusive", case="no-adds"),
        Example(one_by_one("0 add 1"), "inconclusive", case="no-reads"),
        Example("0 invoke add 1\n" + one_by_one("1 read []"), "inconclusive", case="never-read"),
        Example(
            one_by_one("0 add 1", "1 read []"),
            "lost-element",
            case="acknowledged",
            values=[1],
            events=[1, 2],
        ),
        Example(
            "0 invoke add 1\n" + one_by_one("1 read [1]", "2 read []"),
            "lost-element",
            case="read",
            events=[2, 3],
        ),
        Example(one_by_one("0 add 1", "0 add 2", "0 add 3", "1 read []"), "lost-element", count=3),
        Example(one_by_one("0 add 1", "1 read [1 1]"), "repeated-element", values=[1], times=2),
        Example(
            one_by_one("0 add 1", "1 read [1 9]"), "unexpected-element", values=[9], events=[3]
        ),
        Example(
            one_by_one("0 add 1", '1 read [1 "1"]'),
            "unexpected-element",
            integer=1,
            read_as="string",
        ),
        Example(
            one_by_one("0 add 1", "1 read []", "2 read [1]"),
            "late-element",
            values=[1],
            events=[1, 3],
        ),
        Example(
            one_by_one("0 add [7 1]", "1 add [8 5]") + "0 invoke read [7 nil]\n0 ok read [7 #{1}]",
            "inconclusive",
            case="no-reads",
            keys=[8],
        ),
        Example(
            one_by_one("0 add [7 1]") + "0 invoke read [7 nil]\n0 ok read [7 []]",
            "lost-element",
            keys=[7],
            values=[1],
        ),
    ],
    "pn-counter": [
        Example(one_by_one("0 add 5", "1 read 4"), "wrong-final-count", values=[4, 5], events=[3]),
        Example(
            one_by_one("0 add 5", "1 read 4", "2 read 3", "3 read 2"), "wrong-final-count", count=3
        ),
        Example(
            "0 invoke add 2\n0 info add 2\n" + one_by_one("1 read 1"),
            "wrong-final-count",
            has_unknown=True,
        ),
        Example(one_by_one("0 add 5", "1 read 6"), "impossible-count", values=[6, 0, 5]),
        Example(one_by_one("0 add 5"), "inconclusive", case="no-final-read"),
        Example(MANY_UNKNOWN_ADDS, "inconclusive", case="too-many-sums", adds=20),
    ],
    "kafka": [
        Example("", "inconclusive", case="no-operations"),
        Example(one_by_one(LOG[0]), "empty-transaction-graph"),
        Example(one_by_one(*LOG), "unseen", case="unpolled", keys=["k"], values=[10, 11, 12]),
        Example(
            one_by_one(*LOG, polled(1, "[0 10]", "[1 11]")), "unseen", values=[12], offsets=[5, 1]
        ),
        Example(
            '0 invoke send [[:send "k" 10]]\n' + one_by_one(polled(1, "[0 10]")),
            "unseen",
            case="unacknowledged",
            values=[10],
        ),
        Example(
            one_by_one(*LOG, sent(0, 13)),
            "inconsistent-offsets",
            offset=0,
            values=[10, 13],
            events=[1, 7],
        ),
        Example(
            one_by_one(sent(1, 10), polled(1, "[0 10]")),
            "duplicate",
            values=[10],
            offsets=[0, 1],
            events=[3, 1],
        ),
        Example(
            one_by_one(*LOG, polled(1, "[1 11]", "[5 12]")),
            "lost-write",
            values=[10],
            offsets=[0, 5],
            events=[1],
        ),
        Example(
            one_by_one(*LOG, polled(1, "[0 10]"), polled(1, "[5 12]")),
            "skipped-messages",
            type="poll-skip",
            listed=[11],
            events=[7, 9],
        ),
        Example(
            one_by_one(*LOG, polled(1, "[0 10]", "[5 12]")),
            "skipped-messages",
            type="int-poll-skip",
            listed=[11],
            offsets=[0, 5],
        ),
        Example(
            one_by_one(*LOG, POLL_ALL, POLL_ALL),
            "nonmonotonic-offsets",
            type="nonmonotonic-poll",
            values=[12, 10],
            events=[7, 9],
        ),
        Example(
            one_by_one(*LOG, polled(1, "[1 11]", "[0 10]")),
            "nonmonotonic-offsets",
            type="int-nonmonotonic-poll",
            offsets=[1, 0],
        ),
        Example(
            one_by_one(LOG[1], LOG[0]),
            "nonmonotonic-offsets",
            type="nonmonotonic-send",
            values=[11, 10],
        ),
        Example(
            failed('send [[:send "k" 13]]') + one_by_one(*LOG, polled(1, "[7 13]")),
            "aborted-read",
            values=[13],
            events=[9, 1],
        ),
        Example(
            one_by_one(*LOG, '1 txn [[:send "k" [6 13]] [:poll {"k" [[6 13]]}]]'),
            "precommitted-read",
            values=[13],
        ),
        Example(
            one_by_one(polled(1, "[0 10]"), LOG[0]),
            "dependency-cycle",
            type="G1c-realtime",
            keys=["k"],
        ),
        Example(
            one_by_one(*LOG, POLL_ALL, polled(1, "[7 13]")),
            "garbage-read",
            values=[13],
            events=[9],
        ),
        Example(
            one_by_one(*LOG, polled(1, '[0 "10"]')), "garbage-read", integer=10, read_as="string"
        ),
    ],
    "txn-list-append": [
        Example(
            at_once("[[:append 1 1]]", "[[:r 2 nil]]"),
            "empty-transaction-graph",
            case="too-few",
            is_invalid=False,
        ),
        Example(at_once(*["[[:r 2 nil]]"] * 50), "empty-transaction-graph", case="no-dependencies"),
        Example(
            SKEW,
            "dependency-cycle",
            type="G-single-item",
            events=[3, 2],
            edges=[["rw", 2, None, 1, False], ["wr", 1, 1, None, False]],
        ),
        Example(
            one_by_one(
                "0 txn [[:append 1 1] [:append 1 2]]",
                "1 txn [[:append 1 3]]",
                "1 txn [[:r 1 [1 2]]]",
            ),
            "dependency-cycle",
            edges=[["rw", 1, 2, 3, True], ["realtime"]],
        ),
        Example(
            one_by_one("0 txn [[:append 1 1]]", "0 txn [[:append 1 2]]", "1 txn [[:r 1 [2 1]]]"),
            "dependency-cycle",
            Settings(consistency_models=("strong-session-serializable",)),
            type="G0-process",
        ),
        Example(DIRTY_UPDATE, "aborted-read", keys=[1], values=[1], events=[5, 1]),
        Example(DIRTY_UPDATE, "dirty-update", keys=[1], values=[1, 2], events=[1, 3]),
        Example(
            at_once("[[:append 1 1] [:append 1 2]]", "[[:r 1 [1]]]"),
            "intermediate-read",
            values=[1],
            events=[3, 2],
        ),
        Example(
            at_once("[[:append 1 1] [:r 1 [2]]]", "[[:append 1 2]]"),
            "internal",
            values=[[2], [Symbol("..."), 1]],
        ),
        Example(at_once("[[:r 1 [1]] [:append 1 1]]", "[[:r 1 [1]]]"), "future-read", values=[1]),
        Example(
            at_once("[[:append 1 1]]", "[[:r 1 [1 1]]]"), "duplicate-elements", values=[[1, 1]]
        ),
        Example(
            at_once("[[:append 1 1]]", "[[:append 1 2]]", "[[:r 1 [1]]]", "[[:r 1 [2 1]]]"),
            "incompatible-order",
            values=[[1], [2, 1]],
        ),
        Example(
            at_once("[[:r 1 nil] [:append 1 1]]", "[[:r 1 nil] [:append 1 2]]"),
            "lost-update",
            values=[None],
            events=[2, 3],
        ),
        Example(at_once("[[:append 1 1]]", "[[:r 1 [1 9]]]"), "garbage-read", keys=[1], values=[9]),
        Example(
            one_by_one("0 txn [[:append 1 1] [:r 1 [1.0]]]"),
            "garbage-read",
            integer=1,
            read_as="float",
        ),
        Example(at_once("[[:append 1 1]]", "[[:append 1 1]]"), "uncheckable-history"),
        Example(at_once("[[:r 1 7]]"), "uncheckable-history"),
        Example(at_once("[[:w 1 7]]"), "uncheckable-history"),
        Example(at_once("{}"), "uncheckable-history"),
        Example(
            "0 invoke txn [[:append 1 1]]\n0 ok txn [[:append 1 2]]",
            "changed-transaction",
            severity="warning",
            events=[1],
        ),
        Example(SKEW, "vacuous-model", Settings(consistency_models=("linearizable",))),
    ],
    "txn-rw-register": [
        Example(
            at_once("[[:r 1 nil] [:r 1 1]]", "[[:w 1 1]]"),
            "non-repeatable-read",
            keys=[1],
            values=[1],
        ),
        Example(at_once("[[:w 1 1]]", "[[:r 2 nil]]"), "empty-transaction-graph", is_invalid=True),
        Example(
            at_once("[[:r 1 nil] [:w 1 1]]", "[[:r 1 nil] [:w 1 2]]"),
            "model-violated",
            types=["G2-item", "lost-update"],
            satisfied=["strong-read-committed"],
        ),
        Example(
            one_by_one("0 txn [[:w 1 1]]", "0 txn [[:r 1 nil]]"),
            "model-violated",
            types=["G-single-item-realtime"],
            satisfied=["serializable", "strong-read-committed"],
        ),
        Example(
            at_once("[[:r 1 1] [:w 1 2]]", "[[:r 1 2] [:w 1 1]]"),
            "cyclic-versions",
            keys=[1],
            values=[1, 2],
        ),
        Example(at_once("[[:w 1 1] [:r 1 2]]", "[[:w 1 2]]"), "internal", values=[2, 1]),
        Example(
            at_once("[[:w 5 1] [:r 5 nil]]", "[[:r 5 1]]"),
            "internal",
            Settings(consistency_models=("read-committed",)),
            severity="warning",
            allowed_by=["read-committed"],
        ),
        Example(
            at_once("[[:r 1 1] [:w 1 1]]", "[[:r 1 1]]"),
            "dependency-cycle",
            events=[2],
            edges=[["wr", 1, 1, None, False]],
        ),
        Example(at_once("[[:w 1 1]]", "[[:w 1 1]]", "[[:r 1 1]]"), "uncheckable-history"),
        Example(at_once("[[:w 1 1]]", '[[:w "1" 1]]'), "uncheckable-history"),
        Example(
            one_by_one("0 txn [[:w 5 1]]", "0 txn [[:r 5 2]]"),
            "garbage-read",
            keys=[5],
            values=[2],
            events=[3],
        ),
        Example(at_once("[[:r 1 4] [:w 1 4]]"), "garbage-read", values=[4]),
        Example(
            one_by_one("0 txn [[:w 5 1]]", '0 txn [[:r 5 "1"]]'),
            "garbage-read",
            integer=1,
            read_as="string",
        ),
        Example(
            one_by_one("0 txn [[:w 5 1]]", "1 txn [[:w 6 1] [:r 5 nil]]"), "always-nil", count=1
        ),
        Example(
            one_by_one("0 txn [[:w 5 1]]", "1 txn [[:w 5 2]]", "2 txn [[:r 5 1]]"),
            "stale-read",
            keys=[5],
            values=[1, 2],
            events=[5, 3],
        ),
    ],
}
