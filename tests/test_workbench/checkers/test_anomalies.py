"""Each sentence of the checkers, with a history that it is about. lin-kv has its own file."""

from __future__ import annotations

import re
from dataclasses import replace

import pytest

from workbench.model.edn import Keyword, loads
from workbench.model.history import HistoryError, Op
from workbench.model.options import Settings
from workbench.model.verdict import Verdict, reason
from workbench.workloads import check_history


def history(text: str) -> list[Op]:
    """Events from lines like `0 invoke read nil`, a millisecond after another.

    All reads are final ones.
    """
    ops = []
    for index, line in enumerate(text.strip().splitlines()):
        process, type, f, value = line.split(maxsplit=3)
        extras = {Keyword("final?"): True} if f == "read" else None
        ops.append(Op(int(process), type, f, loads(value), index * 10**6, index, None, extras))
    return ops


def one_by_one(*ops: str) -> str:
    """Writes ok operations like `0 read 3`, each after the end of the previous one."""
    split = (op.split(maxsplit=1) for op in ops)
    return "".join(f"{process} {type} {op}\n" for process, op in split for type in ("invoke", "ok"))


def at_once(*txns: str) -> str:
    """Writes ok transactions that all begin before the first one ends."""
    lines = [f"{process} %s txn {txn}\n" for process, txn in enumerate(txns)]
    return "".join(lines).replace("%s", "invoke") + "".join(lines).replace("%s", "ok")


def failed(op: str) -> str:
    return f"9 invoke {op}\n9 fail {op}\n"


def sent(offset: int, message: int) -> str:
    return f'0 send [[:send "k" [{offset} {message}]]]'


def polled(process: int, *pairs: str) -> str:
    return f'{process} poll [[:poll {{"k" [{" ".join(pairs)}]}}]]'


LOG = sent(0, 10), sent(1, 11), sent(5, 12)
ALL = polled(2, "[0 10]", "[1 11]", "[5 12]")
MANY = "".join(f"0 invoke add {3**n}\n0 info add {3**n}\n" for n in range(20))
DIRTY = failed("txn [[:append 1 1]]") + one_by_one("0 txn [[:append 1 2]]", "1 txn [[:r 1 [1 2]]]")

SENTENCES = {
    "unique-ids": [
        (
            one_by_one("0 generate 7", "1 generate 7"),
            "The id 7 is not unique: process 0 at 0.001 s (event 1) and process "
            "1 at 0.003 s (event "
            "3) received it.",
        ),
        (
            one_by_one("0 generate 7", '1 generate "a"'),
            '"a" and 7 have no order, so the real checker crashes on these ids. Let all ids be',
        ),
    ],
    "g-set": [
        ("", "No element was added, so there is nothing to judge."),
        (
            one_by_one("0 add 1"),
            "No read succeeded, so it is unknown whether the elements were kept.",
        ),
        (
            "0 invoke add 1\n" + one_by_one("1 read []"),
            "No added element was ever read, and none is known to be lost.",
        ),
        (
            one_by_one("0 add 1", "1 read []"),
            "Element 1 is missing: process 0's add was acknowledged at 0.001 s "
            "(event 1), but process "
            "1's read, begun at 0.002 s (event 2), lacks it, and no read has ever shown it.",
        ),
        (
            "0 invoke add 1\n" + one_by_one("1 read [1]", "2 read []"),
            "Element 1 is missing: process 1 read it at 0.002 s (event 2), but process 2's read, "
            "begun at 0.003 s (event 3), lacks it, and no later read shows it.",
        ),
        (one_by_one("0 add 1", "0 add 2", "0 add 3", "1 read []"), "3 elements are missing."),
        (
            one_by_one("0 add 1", "1 read [1 1]"),
            "Process 1's read at 0.003 s (event 3) shows element 1 at 2 places.",
        ),
        (
            one_by_one("0 add 1", "1 read [1 9]"),
            "Process 1's read at 0.003 s (event 3) shows element 9, but nobody had added it.",
        ),
        (
            one_by_one("0 add 1", '1 read [1 "1"]'),
            "nobody had added it: it was the integer 1, and has become a string.",
        ),
        (
            one_by_one("0 add 1", "1 read []", "2 read [1]"),
            "Process 1's final read at 0.002 s (event 2) lacks element 1, which "
            "was known at 0.001 s "
            "(event 1). A later read shows it.",
        ),
        (
            "0 invoke add [7 1]\n0 ok add [7 1]\n1 invoke add [8 5]\n1 ok add [8 5]\n"
            "0 invoke read [7 nil]\n0 ok read [7 #{1}]\n",
            "Key 8: No read succeeded, so it is unknown whether the elements were kept.",
        ),
        (
            "0 invoke add [7 1]\n0 ok add [7 1]\n0 invoke read [7 nil]\n0 ok read [7 []]\n",
            "Key 7: Element 1 is missing: ",
        ),
    ],
    "pn-counter": [
        (
            one_by_one("0 add 5", "1 read 4"),
            "Process 1's final read at 0.003 s (event 3) found 4. The acknowledged adds sum to 5.",
        ),
        (one_by_one("0 add 5", "1 read 4", "2 read 3", "3 read 2", "4 read 1"), "\nand 2 more"),
        (
            "0 invoke add 2\n0 info add 2\n" + one_by_one("1 read 1"),
            "The acknowledged adds sum to 0, and adds with an unknown outcome may count too (1).",
        ),
        (one_by_one("0 add 5"), "No final read succeeded, so the sum of the adds was not judged."),
        (
            MANY,
            "The 20 adds with an unknown outcome allow more than 100,000 separate values, too "
            "many to list.",
        ),
    ],
    "kafka": [
        ("", "There are no operations, so there is nothing to judge."),
        (
            one_by_one(LOG[0]),
            "empty-transaction-graph: no two sends or polls are related by time "
            "or by a message: too few to judge.",
        ),
        (one_by_one(*LOG), 'unseen: acknowledged, but never polled: 10, 11, 12 of key "k".'),
        (
            one_by_one(*LOG, polled(1, "[0 10]", "[1 11]")),
            'acknowledged, but never polled: 12 of key "k". Message 12 is at '
            "offset 5, and the polls "
            "reach only offset 1.",
        ),
        (
            '0 invoke send [[:send "k" 10]]\n' + one_by_one(polled(1, "[0 10]")),
            'unseen: polled, but not acknowledged: 10 of key "k".',
        ),
        (
            one_by_one(*LOG, sent(0, 13)),
            'inconsistent-offsets: offset 0 of key "k" has message 10 in '
            "process 0's send at 0.001 s "
            "(event 1), but message 13 in process 0's send at 0.007 s (event 7).",
        ),
        (
            one_by_one(sent(1, 10), polled(1, "[0 10]")),
            'duplicate: message 10 of key "k" is at offset 0 in process 1\'s '
            "poll at 0.003 s (event "
            "3), but at offset 1 in process 0's send at 0.001 s (event 1).",
        ),
        (
            one_by_one(*LOG, polled(1, "[1 11]", "[5 12]")),
            'lost-write: message 10 of key "k" is lost: process 0\'s send at '
            "0.001 s (event 1) put it "
            "at offset 0, and no poll shows it, though polls reach offset 5.",
        ),
        (
            one_by_one(*LOG, polled(1, "[0 10]"), polled(1, "[5 12]")),
            "poll-skip: process 1's poll at 0.007 s (event 7) polls message 10 "
            'of key "k" at offset '
            "0, and process 1's poll at 0.009 s (event 9) goes on with 12 at "
            "offset 5; it skips 11.",
        ),
        (
            one_by_one(*LOG, ALL, ALL),
            "nonmonotonic-poll: process 2's poll at 0.007 s (event 7) polls "
            'message 12 of key "k" at '
            "offset 5, and process 2's poll at 0.009 s (event 9) goes on with 10 at offset 0.",
        ),
        (
            one_by_one(*LOG, polled(1, "[0 10]", "[5 12]")),
            'polls message 10 of key "k" at offset 0, and goes on with 12 at '
            "offset 5; it skips 11.",
        ),
        (
            one_by_one(*LOG, polled(1, "[1 11]", "[0 10]")),
            'polls message 11 of key "k" at offset 1, and goes on with 10 at offset 0.',
        ),
        (
            one_by_one(LOG[1], LOG[0]),
            "nonmonotonic-send: process 0's send at 0.001 s (event 1) sends "
            'message 11 of key "k" at '
            "offset 1, and process 0's send at 0.003 s (event 3) goes on with 10 at offset 0.",
        ),
        (
            failed('send [[:send "k" 13]]') + one_by_one(*LOG, polled(1, "[7 13]")),
            'G1a: process 1\'s poll at 0.009 s (event 9) shows message 13 of key "k", but process '
            "9's send at 0.001 s (event 1) failed.",
        ),
        (
            one_by_one(*LOG, '1 txn [[:send "k" [6 13]] [:poll {"k" [[6 13]]}]]'),
            "polls its own message 13, not yet committed.",
        ),
        (
            one_by_one(polled(1, "[0 10]"), LOG[0]),
            'T2 comes before T1, since T1 read 10 in key "k", which T2 wrote.',
        ),
        (
            one_by_one(*LOG, ALL, polled(1, "[7 13]")),
            'process 1\'s poll at 0.009 s (event 9) shows message 13 of key "k", but nobody sent '
            "it (such messages: 1 of 4).",
        ),
        (
            one_by_one(*LOG, polled(1, '[0 "10"]')),
            "nobody sent it: it was the integer 10, and has become a string (such",
        ),
    ],
    "txn-list-append": [
        (
            at_once("[[:append 1 1]]", "[[:r 2 nil]]"),
            "No transaction depends on another one, so there is nothing to judge. Run the test "
            "longer, or at a higher rate.",
        ),
        (
            at_once("[[:append 1 1] [:append 2 1]]", "[[:r 1 [1]] [:r 2 nil]]"),
            """G-single-item: these 2 transactions have no possible order.
  T1 is [[:r 1 [1]] [:r 2 nil]] (process 1, event 3, ok)
  T2 is [[:append 1 1] [:append 2 1]] (process 0, event 2, ok)
  1. T1 comes before T2, since T1 read key 2 before any write, and T2 wrote 1.
  2. T2 comes before T1, since T1 read 1 in key 1, which T2 wrote.
  So T1 would come before itself, which is impossible.""",
        ),
        (
            one_by_one(
                "0 txn [[:append 1 1] [:append 1 2]]",
                "1 txn [[:append 1 3]]",
                "1 txn [[:r 1 [1 2]]]",
            ),
            """
  1. T1 comes before T2, since T1 read 2 in key 1, and T2 wrote the next value, 3 (no read shows \
this write, so it comes after all that are read).
  2. T2 comes before T1, since T2 ended (event 3) before T1 began (event 4).""",
        ),
        (
            DIRTY,
            "G1a: T1 read 1 in key 1, which T2 wrote; but T2 failed, so nobody "
            "may see it.\n  T1 is",
        ),
        (
            DIRTY,
            "dirty-update: in key 1, T2 appended 2 after an append of T1, 1; but T1 failed, so its "
            "append must not be in the list.",
        ),
        (
            at_once("[[:append 1 1] [:append 1 2]]", "[[:r 1 [1]]]"),
            "G1b: T1 read 1 in key 1, which T2 wrote; but T2 then wrote this "
            "key again. T1 saw half "
            "of T2.",
        ),
        (
            at_once("[[:append 1 1] [:r 1 [2]]]", "[[:append 1 2]]"),
            "internal: T1 read [2] in key 1; but after its own earlier reads and appends the list "
            "must be [... 1].",
        ),
        (
            at_once("[[:r 1 [1]] [:append 1 1]]", "[[:r 1 [1]]]"),
            "future-read: T1 read 1 in key 1 before it appended this element.",
        ),
        (
            at_once("[[:append 1 1]]", "[[:r 1 [1 1]]]"),
            "duplicate-elements: T1 read [1 1] in key 1; but each element is appended once.",
        ),
        (
            at_once("[[:append 1 1]]", "[[:append 1 2]]", "[[:r 1 [1]]]", "[[:r 1 [2 1]]]"),
            "incompatible-order: one transaction read [1] in key 1, another one "
            "[2 1]. Neither is the "
            "beginning of the other, so they are no versions of one list.",
        ),
        (
            at_once("[[:r 1 nil] [:append 1 1]]", "[[:r 1 nil] [:append 1 2]]"),
            "lost-update: these 2 transactions read nil in key 1, and then wrote the key. One came "
            "first: the other should have read its write.",
        ),
        (
            at_once("[[:append 1 1]]", "[[:r 1 [1 9]]]"),
            "The history cannot be judged: a read of key 1 shows 9, which no transaction appended.",
        ),
        (
            one_by_one("0 txn [[:append 1 1] [:r 1 [1.0]]]"),
            "which no transaction appended: it was the integer 1, and has become a float.",
        ),
        (
            at_once("[[:append 1 1]]", "[[:append 1 1]]"),
            "The history cannot be judged: 1 is appended to key 1 more than once, the last time at "
            "index 1; so its place says nothing.",
        ),
        (
            at_once("[[:r 1 7]]"),
            "The history cannot be judged: the read [:r 1 7] at index 0 is not a list.",
        ),
        (
            at_once("[[:w 1 7]]"),
            "the transaction at index 0 has the micro-operation [:w 1 7]; "
            "known are :r and :append, with a key and a value.",
        ),
        (at_once("{}"), "the value at index 0 is not a transaction: {}."),
        (
            "0 invoke txn [[:append 1 1]]\n0 ok txn [[:append 1 2]]\n",
            "Process 0 asked for [[:append 1 1]], but the reply at 0.001 s (event 1) is about "
            "[[:append 1 2]]. A reply must have the reads and writes of its "
            "request. The verdict is "
            "about the replies, as in Maelstrom (such replies: 1 of 1).",
        ),
    ],
    "txn-rw-register": [
        (
            at_once("[[:r 1 nil] [:r 1 1]]", "[[:w 1 1]]"),
            "read nil in key 1, and then 1, though it did not write the key.",
        ),
        (at_once("[[:w 1 1]]", "[[:r 2 nil]]"), "The real Maelstrom calls such a run invalid."),
        (
            at_once("[[:r 1 nil] [:w 1 1]]", "[[:r 1 nil] [:w 1 2]]"),
            "The history is not strict-serializable: it has G2-item, "
            "lost-update. The strongest model "
            "that holds is strong-read-committed.",
        ),
        (
            one_by_one("0 txn [[:w 1 1]]", "0 txn [[:r 1 nil]]"),
            "it has G-single-item-realtime. The strongest models that hold are serializable and "
            "strong-read-committed.",
        ),
        (
            at_once("[[:r 1 1] [:w 1 2]]", "[[:r 1 2] [:w 1 1]]"),
            "cyclic-versions: the values [1 2] of key 1 have no possible order: transactions read "
            "each of them and then wrote another one of them.",
        ),
        (
            at_once("[[:w 1 1] [:r 1 2]]", "[[:w 1 2]]"),
            "internal: T1 read 2 in key 1; but after its own earlier reads and "
            "writes the value must "
            "be 1.",
        ),
        (
            at_once("[[:r 1 1] [:w 1 1]]", "[[:r 1 1]]"),
            "1. T1 comes before T1, since T1 read 1 in key 1 before it wrote this value.",
        ),
        (
            at_once("[[:w 1 1]]", "[[:w 1 1]]", "[[:r 1 1]]"),
            "The history cannot be judged: 2 transactions wrote 1 to key 1, so "
            "a read of it does not "
            "tell its writer.",
        ),
        (
            one_by_one("0 txn [[:w 5 1]]", "0 txn [[:r 5 2]]"),
            "Process 0's transaction at 0.003 s (event 3) read 2 in key 5, but "
            "no other transaction "
            "wrote this value (such reads: 1 of 1).",
        ),
        (at_once("[[:r 1 4] [:w 1 4]]"), "read 4 in key 1, but no other transaction wrote this"),
        (
            one_by_one("0 txn [[:w 5 1]]", '0 txn [[:r 5 "1"]]'),
            "wrote this value: it was the integer 1, and has become a string (such",
        ),
        (
            one_by_one("0 txn [[:w 5 1]]", "1 txn [[:w 6 1] [:r 5 nil]]"),
            "No read of a written key ever returned a value: all reads that began after an "
            "acknowledged write of their key found nil (1).",
        ),
        (
            one_by_one("0 txn [[:w 5 1]]", "1 txn [[:w 5 2]]", "2 txn [[:r 5 1]]"),
            "Process 2's transaction at 0.004 s (event 4) read 1 in key 5, but "
            "process 1 had replaced "
            "this value by 2 at 0.003 s (event 3) (such reads: 1).",
        ),
        (at_once("[[:w 1 1]]", '[[:w "1" 1]]'), 'keys have several types, such as 1 and "1".'),
    ],
}


@pytest.mark.parametrize(
    ("workload", "text", "sentence"),
    [(workload, *case) for workload, cases in SENTENCES.items() for case in cases],
)
def test_sentences(workload: str, text: str, sentence: str) -> None:
    verdict = check_history(workload, history(text))
    assert any(sentence in finding for finding in map(str, verdict.findings)), verdict


@pytest.mark.parametrize(
    ("workload", "text", "problem"),
    [
        (
            "kafka",
            one_by_one("0 poll [[:take 1]]"),
            "the poll at index 0 must be a list like [[:send key message]] or",
        ),
        ("g-set", one_by_one("0 read 7"), "the read at index 1 must be a list, not 7"),
        ("g-counter", one_by_one("0 add nil"), "the add at index 1 must add an integer, not nil"),
        ("g-set", "0 ok read 7", "process 0 completes a read (index 0) that it did not invoke"),
    ],
)
def test_a_history_of_another_form_is_none(workload: str, text: str, problem: str) -> None:
    with pytest.raises(HistoryError, match=re.escape(problem)):
        check_history(workload, history(text))


def test_what_is_left_out_is_counted_below_a_sentence_of_its_kind() -> None:
    many = [reason(f"{kind} {n} is wrong") for n in range(9) for kind in ("key", "value")]
    texts = [(finding.text, finding.count) for finding in Verdict.of(False, {}, many).findings]
    assert texts == [
        ("key 0 is wrong", 1),
        ("key 1 is wrong", 8),
        ("value 0 is wrong", 1),
        ("value 1 is wrong", 8),
    ]


def test_messages_at_several_offsets_have_no_order_to_break() -> None:
    """The offsets of these sends are one too high. The polls show the log as it is."""
    polls = polled(1, "[0 10]"), polled(1, "[1 11]", "[2 12]")
    ops = history(one_by_one(sent(1, 10), sent(2, 11), sent(3, 12), *polls))
    verdict = check_history("kafka", ops)
    assert "int-poll-skip" in verdict.anomalies
    assert verdict.why[0].startswith("duplicate: ") and "skip" not in " ".join(verdict.why)


def test_a_run_that_ended_early_has_faults_but_lacks_nothing() -> None:
    """Later polls could have shown message 12, and no element of a set is known to be missing."""
    ops = history(one_by_one(*LOG, sent(0, 13), polled(1, "[0 10]", "[1 11]")))
    assert {"inconsistent-offsets", "unseen"} <= {*check_history("kafka", ops).anomalies}
    verdict = check_history("kafka", ops, cut_short=True)
    assert verdict.valid is False and verdict.why[0].startswith("inconsistent-offsets: ")
    assert not any(text.startswith("unseen") for text in verdict.why)
    added = history(one_by_one("0 add 1", "1 read []"))
    assert check_history("g-set", added, cut_short=True).valid is None


def test_the_verdict_for_a_model_that_does_not_exist_is_unknown() -> None:
    settings = Settings(consistency_models=("a,b",))
    verdict = check_history("txn-list-append", history(at_once("[[:r 1 nil]]")), settings)
    assert verdict.valid is None
    assert "The history cannot be judged: there is no consistency model a,b" in verdict.why[0]


def test_a_transaction_that_misses_its_own_write_is_told_though_the_model_allows_it() -> None:
    settings = Settings(consistency_models=("read-committed",))
    ops = history(at_once("[[:w 5 1] [:r 5 nil]]", "[[:r 5 1]]"))
    verdict = check_history("txn-rw-register", ops, settings)
    assert verdict.valid and "read-committed allows that." in verdict.warnings[0]


def test_a_transaction_without_an_invocation_may_have_begun_at_any_time() -> None:
    late = "0 ok txn [[:append 1 1]]\n1 ok txn [[:append 1 2]]\n2 ok txn [[:r 1 [2 1]]]\n"
    assert check_history("txn-list-append", history(late)).valid
    later = one_by_one("0 txn [[:append 1 1]]", "1 txn [[:append 1 2]]", "2 txn [[:r 1 [2 1]]]")
    assert check_history("txn-list-append", history(later)).valid is False


@pytest.mark.parametrize(
    ("value", "is_final", "valid"),
    [(6, False, False), (-3, False, False), (5, False, None), (6, True, True)],
)
def test_no_read_of_a_counter_knows_the_adds_to_come(
    value: int, is_final: bool, valid: bool | None
) -> None:
    """With final reads, Maelstrom's verdict counts, and the sentence is a warning."""
    ops = history(one_by_one("0 add 5", "0 add -2", f"1 read {value}", "1 add 1", "1 read 4"))
    finals = ops[-2:] if is_final else []
    ops = [op if op in finals else replace(op, extras=None) for op in ops]
    verdict = check_history("pn-counter", ops)
    text = "\n".join(verdict.warnings if is_final else verdict.why)
    assert verdict.valid is valid
    assert ("all adds that had begun by then make between -2 and 5." in text) is (value != 5)


@pytest.mark.parametrize(("outcome", "sums"), [("ok", [7]), ("fail", [2]), ("info", [2, 7])])
def test_the_outcome_of_an_add_says_whether_it_counts(outcome: str, sums: list[int]) -> None:
    adds = one_by_one("0 add 2") + f"0 invoke add 5\n0 {outcome} add 5\n"
    reads = {value: history(adds + one_by_one(f"1 read {value}")) for value in range(9)}
    assert [value for value in reads if check_history("g-counter", reads[value]).valid] == sums


def test_an_echo_may_stay_without_an_answer() -> None:
    unanswered = "0 invoke echo 1\n0 info echo 1\n"
    assert check_history("echo", history(unanswered + one_by_one("1 echo 2"))).valid
    assert check_history("echo", history(failed("echo 1"))).valid is False


@pytest.mark.parametrize("changed", ['"1" "2"', "1.0 2.0"])
def test_elements_of_another_type_are_the_only_reason(changed: str) -> None:
    """The elements 1 and 2 are not said to be lost, but 3 is."""
    adds = one_by_one("0 add 1", "0 add 2")
    verdict = check_history("g-set", history(adds + one_by_one(f"1 read [{changed}]")))
    assert verdict.valid is False and not verdict.warnings
    assert len(verdict.why) == 1 and "was the integer 1, and has become a" in verdict.why[0]
    more = adds + one_by_one("0 add 3", f"1 read [{changed}]")
    verdict = check_history("g-set", history(more))
    assert "has become a" in verdict.why[0] and "Element 3 is missing" in verdict.why[1]


@pytest.mark.parametrize(
    "text",
    [
        at_once("[[:w 5 1] [:r 5 1]]", "[[:r 5 nil]]", "[[:r 5 1]]"),
        at_once("[[:w 5 1]]", "[[:w 5 2]]") + one_by_one("0 txn [[:r 5 1]]", "1 txn [[:r 5 1]]"),
        "0 invoke txn [[:w 5 1]]\n" + one_by_one("1 txn [[:r 5 1]]", "1 txn [[:w 5 2] [:r 6 nil]]"),
        "0 ok txn [[:w 5 1]]\n1 ok txn [[:r 5 nil]]\n",
    ],
)
def test_possible_reads_of_registers_cause_no_warning(text: str) -> None:
    assert check_history("txn-rw-register", history(text)).warnings == []


def test_a_cycle_is_written_and_drawn_under_elles_names() -> None:
    text = at_once("[[:append 1 1] [:r 2 [1]]]", '[[:append 2 1] [:append "<&>" 1] [:r 1 [1]]]')
    files = check_history("txn-list-append", history(text)).files
    assert list(files) == ["elle/G1c.txt", "elle/G1c/0.svg"]
    assert files["elle/G1c.txt"].startswith("G1c #0\n\nG1c: these 2 transactions have no possible")
    assert "T2 comes before T1, since" in files["elle/G1c/0.svg"]
    assert "&lt;&amp;&gt;" in files["elle/G1c/0.svg"]
