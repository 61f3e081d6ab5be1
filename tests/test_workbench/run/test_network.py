"""The network follows Maelstrom's rules. All times are in milliseconds of virtual time."""

from __future__ import annotations

import asyncio
from functools import partial
from pathlib import Path

import pytest

from workbench import clock
from workbench.model.options import Options
from workbench.model.protocol import Message
from workbench.run.network import MAX_DUPLICATE_DELAY_SECONDS, Network, latency_quantile
from workbench.run.tasks import Tasks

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
    """Plays a script of events, and returns the arrival time and text of each delivered message.

    The event (50, "n1 n0 hello") sends a message from n1 to n0 at 50 ms. "cut" makes n0 drop
    messages from the other nodes, and "heal" undoes that.
    """
    arrived: Arrivals = []

    def receive(message: Message) -> None:
        arrived.append((round(clock.now() * 1000, 3), message["body"]["text"]))

    def apply(event: str) -> None:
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
        for time, event in events:
            asyncio.get_running_loop().call_at(time / 1000, partial(apply, event))
        await asyncio.sleep(events[-1][0] / 1000 + MAX_DUPLICATE_DELAY_SECONDS + 10)

    async def run() -> None:
        await Tasks().run(main())

    clock.run(run(), virtual=True)
    return arrived


def test_only_messages_between_servers_have_latency() -> None:
    arrived = arrivals(network(), (0, "n1 n2 peer"), (0, "c0 n0 request"), (0, "n0 c0 reply"))
    assert arrived == [(0, "reply"), (0, "request"), (100, "peer")]


def test_message_that_is_not_due_blocks_the_queue() -> None:
    arrived = arrivals(
        network(1000), (50, "n1 n0 slow"), (150, "c0 n0 request"), (160, "c0 n1 elsewhere")
    )
    assert arrived == [(160, "elsewhere"), (1050, "slow"), (1050, "request")]


def test_queue_is_ordered_by_due_time_and_then_by_send_order() -> None:
    arrived = arrivals(
        network(),
        (0, "n1 n0 first"),
        (10, "n1 n0 later"),
        (20, "n2 n0 latest"),
        (20, "n1 n0 tied with latest"),
        (90, "c0 n0 request"),
    )
    texts = [text for _, text in arrived]
    assert texts == ["first", "request", "later", "latest", "tied with latest"]


def test_partition_is_checked_when_a_message_is_dequeued() -> None:
    arrived = arrivals(
        network(),
        (0, "n1 n0 sent before the cut"),
        (10, "cut"),
        (200, "n1 n0 sent during the cut"),
        (210, "heal"),
        (400, "n1 n0 first"),
        (410, "n1 n0 dequeued during the cut"),
        (420, "cut"),
        (510, "heal"),
        (600, "n1 n0 next"),
        (610, "cut"),
        (620, "n1 n0 dequeued after the cut"),
        (630, "heal"),
    )
    assert arrived == [
        (100, "sent before the cut"),
        (500, "first"),
        (700, "next"),
        (720, "dequeued after the cut"),
    ]


def test_grudge_is_directional_and_spares_clients_and_services() -> None:
    sent = ["n1 n0", "n0 n1", "n2 n1", "c0 n0", "n0 c0", "lin-kv n0", "n0 lin-kv"]
    arrived = arrivals(network(0), (0, "cut"), *[(1, f"{link} {link}") for link in sent])
    assert {text for _, text in arrived} == {*sent} - {"n1 n0"}


def test_independent_delivery_never_blocks_and_checks_partitions_on_arrival() -> None:
    arrived = arrivals(
        network(independent_delivery=True),
        (0, "n1 n0 peer"),
        (10, "c0 n0 request"),
        (150, "n1 n0 due during the cut"),
        (200, "cut"),
        (250, "n1 n0 due after the cut"),
        (300, "heal"),
    )
    assert arrived == [(10, "request"), (100, "peer"), (350, "due after the cut")]


def test_loss_and_duplication_affect_only_messages_between_nodes() -> None:
    net = network(1)
    net.probabilities = {"loss": 0.1, "duplicate": 0.2}
    safe = ["c0 n0", "n0 c0", "n0 lin-kv", "lin-kv n0"]
    sent = [f"{link} {link} {n}" for link in ("n1 n0", *safe) for n in range(1000)]
    texts = [text for _, text in arrivals(net, *[(0, event) for event in sent])]
    for link in safe:
        assert sum(text.startswith(link) for text in texts) == 1000
    peers = [text for text in texts if text.startswith("n1 n0")]
    copies = len(peers) - len({*peers})
    # About 200 are duplicated. For 20 of them the original is dropped, so 180 arrive twice.
    assert 130 < copies < 230
    # About 100 messages are lost. 20 of those have a duplicate, so about 80 never arrive.
    assert 50 < 1000 - len({*peers}) < 110


@pytest.mark.parametrize(
    ("dist", "maximum"), [("constant", 100), ("uniform", 200), ("exponential", 0)]
)
def test_latencies_have_the_requested_mean_and_are_whole_milliseconds(
    dist: str, maximum: int
) -> None:
    latencies = [latency_quantile(100, dist, part / 10_000) * 1000 for part in range(10_000)]
    assert abs(sum(latencies) / len(latencies) - 100) < 3
    assert all(abs(ms - round(ms)) < 1e-9 for ms in latencies) and min(latencies) >= 0
    assert max(latencies) <= maximum if maximum else max(latencies) > 400
    assert latency_quantile(0, dist, 0.9) == 0
