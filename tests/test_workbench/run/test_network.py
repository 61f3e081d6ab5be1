"""The network as the real Maelstrom has it. All times are in virtual milliseconds."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import pytest

from workbench import clock
from workbench.model.options import Options
from workbench.model.protocol import Message
from workbench.run.network import MAX_DUPLICATE_DELAY_SECONDS, Network, latency_quantile

Arrivals = list[tuple[float, str]]


def network(latency: float = 100, independent_delivery: bool = False) -> Network:
    options = Options(
        bin=Path(),
        node_count=3,
        concurrency=1,
        seed=1,
        latency=latency,
        independent_delivery=independent_delivery,
    )
    return Network(options, lambda *_: None)


def arrivals(net: Network, *events: tuple[float, str]) -> Arrivals:
    """Returns the messages that arrive, each with its time.

    The event (50, "n1 n0 hello") is a message from n1 to n0 at 50 ms. "cut" cuts n0 off from the
    other nodes, and "heal" ends that.
    """
    arrived: Arrivals = []

    def receive(message: Message) -> None:
        arrived.append((round(clock.now() * 1000, 3), message["body"]["text"]))

    def happen(event: str) -> None:
        if event == "cut":
            net.grudges["partition"] = {"n0": {"n1", "n2"}}
        elif event == "heal":
            net.grudges.clear()
        else:
            src, dest, text = event.split(" ", 2)
            net.send({"src": src, "dest": dest, "body": {"text": text}})

    async def main() -> None:
        net.clients["c0"] = receive
        for server in ("n0", "n1", "n2", "lin-kv"):
            net.add_server(server)
            net.connect(server, receive)
        for moment, event in events:
            asyncio.get_running_loop().call_at(moment / 1000, partial(happen, event))
        await asyncio.sleep(events[-1][0] / 1000 + MAX_DUPLICATE_DELAY_SECONDS + 10)

    async def run() -> None:
        await clock.Tasks().run(main())

    clock.run(run(), virtual=True)
    return arrived


def test_a_message_between_servers_takes_its_latency_and_one_of_a_client_takes_none() -> None:
    arrived = arrivals(network(), (0, "n1 n2 peer"), (0, "c0 n0 request"), (0, "n0 c0 reply"))
    assert arrived == [(0, "reply"), (0, "request"), (100, "peer")]


def test_a_message_that_is_not_due_holds_up_all_behind_it() -> None:
    arrived = arrivals(
        network(1000), (50, "n1 n0 slow"), (150, "c0 n0 request"), (160, "c0 n1 elsewhere")
    )
    assert arrived == [(160, "elsewhere"), (1050, "slow"), (1050, "request")]


def test_a_queue_is_ordered_by_due_time_and_then_by_sending() -> None:
    arrived = arrivals(
        network(),
        (0, "n1 n0 first"),
        (10, "n1 n0 later"),
        (20, "n2 n0 latest"),
        (20, "n1 n0 with the latest"),
        (90, "c0 n0 request"),
    )
    texts = [text for _, text in arrived]
    assert texts == ["first", "request", "later", "latest", "with the latest"]


def test_a_partition_is_looked_at_when_a_messages_turn_comes() -> None:
    arrived = arrivals(
        network(),
        (0, "n1 n0 sent before it"),
        (10, "cut"),
        (200, "n1 n0 sent in it"),
        (210, "heal"),
        (400, "n1 n0 first"),
        (410, "n1 n0 has its turn in it"),
        (420, "cut"),
        (510, "heal"),
        (600, "n1 n0 next"),
        (610, "cut"),
        (620, "n1 n0 has its turn after it"),
        (630, "heal"),
    )
    assert arrived == [
        (100, "sent before it"),
        (500, "first"),
        (700, "next"),
        (720, "has its turn after it"),
    ]


def test_a_partition_cuts_one_direction_and_no_client_or_service() -> None:
    sent = ["n1 n0", "n0 n1", "n2 n1", "c0 n0", "n0 c0", "lin-kv n0", "n0 lin-kv"]
    arrived = arrivals(network(0), (0, "cut"), *[(1, f"{link} {link}") for link in sent])
    assert {text for _, text in arrived} == {*sent} - {"n1 n0"}


def test_with_independent_delivery_nothing_is_held_up_and_partitions_count_at_arrival() -> None:
    arrived = arrivals(
        network(independent_delivery=True),
        (0, "n1 n0 peer"),
        (10, "c0 n0 request"),
        (150, "n1 n0 due in it"),
        (200, "cut"),
        (250, "n1 n0 due after it"),
        (300, "heal"),
    )
    assert arrived == [(10, "request"), (100, "peer"), (350, "due after it")]


def test_loss_and_duplicates_strike_only_messages_between_nodes() -> None:
    net = network(1)
    net.probabilities = {"loss": 0.1, "duplicate": 0.2}
    safe = ["c0 n0", "n0 c0", "n0 lin-kv", "lin-kv n0"]
    sent = [f"{link} {link} {n}" for link in ("n1 n0", *safe) for n in range(1000)]
    texts = [text for _, text in arrivals(net, *[(0, event) for event in sent])]
    for link in safe:
        assert sum(text.startswith(link) for text in texts) == 1000
    peers = [text for text in texts if text.startswith("n1 n0")]
    copies = len(peers) - len({*peers})
    assert 130 < copies < 230  # 200 have a copy, and 20 of these have lost the original
    assert 50 < 1000 - len({*peers}) < 110  # 100 are lost, and 20 of these have a copy


@pytest.mark.parametrize(
    ("dist", "most"), [("constant", 100), ("uniform", 200), ("exponential", 0)]
)
def test_latencies_have_their_mean_and_are_whole_milliseconds(dist: str, most: int) -> None:
    drawn = [latency_quantile(100, dist, part / 10_000) * 1000 for part in range(10_000)]
    assert abs(sum(drawn) / len(drawn) - 100) < 3
    assert all(abs(ms - round(ms)) < 1e-9 for ms in drawn) and min(drawn) >= 0
    assert max(drawn) <= most if most else max(drawn) > 400
    assert latency_quantile(0, dist, 0.9) == 0
