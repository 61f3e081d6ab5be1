"""One test: starts the nodes, operates on them while faults come and go, and reads at the end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import nullcontext
from functools import partial
from typing import Any

from .. import clock
from ..clock import (
    SECOND,
    Aborted,
    Broken,
    Interrupted,
    Tasks,
    interruptible,
    now,
    seeded_rng,
    until,
)  # fmt: skip
from ..files.history import Op
from ..files.journal import Message, shown
from . import schedule
from .client import Client, Crashed, Malformed, NoReply, Refused, completion
from .console import Console, Progress
from .nemesis import Nemesis
from .network import Network, draw_latency
from .nodes import advice
from .nodes.advice import Advice
from .nodes.cluster import Cluster
from .nodes.program import SIMULATED, replaced
from .record import Record, Unanswered
from .schedule import Step
from .services import Services, connect
from .workloads.workload import Extras, Next, Worker

MOST_UNANSWERED = 200  # requests whose circumstances are recorded
TOGETHER = 0.5  # seconds of slots whose operations may start together
CATCH_UP = 0.1  # seconds; after a longer delay, operations that were due are skipped


class Run:
    """A test, which fills its record. The folder of the record has a folder node-logs.

    `beside()` runs beside the test, from the first operation on, and ends with it.
    """

    def __init__(
        self, record: Record, console: Console | None = None,
        beside: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> None:  # fmt: skip
        self.record, self.options = record, record.options
        self.console, self._beside = console or Console(is_quiet=True), beside
        self.workload = record.workload(seeded_rng(self.options.seed, "workload"), self.options)
        self._clients: dict[int, Client] = {}  # by thread; opened by its first operation
        self._stale: dict[int, str] = {}  # by thread: why its client must be replaced
        self._workers = [Worker(n, n) for n in range(self.options.concurrency)]
        self._logged_events = [
            event for event in ("send", "recv") if getattr(self.options, f"log_net_{event}")
        ]
        self._busy: set[int] = set()  # threads of workers that do an operation
        self._op_ended = asyncio.Event()  # set when an operation ends

    def run(self) -> None:
        """Runs the test, and stops the nodes."""
        facts = self.record.facts
        try:
            is_simulated = self.options.simulate
            with interruptible(), replaced(*SIMULATED) if is_simulated else nullcontext():
                clock.run(self._main(), is_simulated)
        except Interrupted as signal:
            when = f"after {facts.end / SECOND:.1f} s, and the verdict covers what was recorded"
            when = when if self.record.history else "before its start"
            facts.cut_short = f"cut short by {signal} {when}"
        except Broken as broken:
            facts.broken, facts.node = str(broken), broken.node_id
        except Aborted as aborted:
            facts.crash, facts.node = str(aborted), aborted.node_id
        self.console.progress("")

    @property
    def time(self) -> int:
        """The time of the history, in ns. Messages and lines of logs have it, too."""
        return int(now() * SECOND)

    async def _main(self) -> None:
        self.tasks = Tasks()
        loop = asyncio.get_running_loop()
        for number in clock.STOP_SIGNALS:
            loop.add_signal_handler(number, self.tasks.fail, Interrupted(number.name))
        options, seed = self.options, self.options.seed
        latency = partial(draw_latency, options.latency, options.latency_dist)
        self.network = Network(
            latency, seed, self._watch, options.independent_delivery,
            options.simulate, options.uneven,
        )  # fmt: skip
        self.advice = Advice(self.network, self.record)
        self.cluster = Cluster(
            self.record, self.network, self.advice, self.tasks, self.console, self._on_timeout
        )
        self.services = Services(seeded_rng(seed, "services"))
        connect(self.services, self.network)
        self.nemesis = Nemesis(
            self.cluster, seeded_rng(seed, "nemesis"), partial(self._note, "nemesis", "info"),
            options.nemesis_interval, options.partition_kinds,
            options.kill_targets, {"loss": options.loss, "duplicate": options.duplicate},
        )  # fmt: skip
        try:
            await self.tasks.run(self._test())
        finally:
            self.record.facts.end = self.time
            self.cluster.stop()

    async def _test(self) -> None:
        """The whole test, in the order in which it happens."""
        await self.cluster.start()
        clients = [self._client(node_id) for node_id in self.options.node_ids]
        await self.tasks.run_all(map(self._set_up, clients))
        self._start_time, self.record.facts.start = now(), self.time
        end = self._start_time + self.options.time_limit
        steps = schedule.steps(self.options.operations)
        faults = [self.tasks.start(self.nemesis.come_and_go(f, end)) for f in self.options.nemesis]
        self.tasks.start(self._report_progress(end))
        if self._beside:
            self.tasks.start(self._beside())
        if steps:
            await self._follow([step for step in steps if step.time < self.options.time_limit])
            await until(end)
        else:
            await self._operate(end)
        self.nemesis.over.set()
        await asyncio.gather(*faults)
        if steps:
            await self._follow([step for step in steps if step.time >= self.options.time_limit])
        elif faults and self.options.rate:
            # In Maelstrom, a node that was killed may never be asked again, and so be right.
            self._begin(len(self._workers))
            await self._rest()
        if self.workload.final_operation:
            self.console.progress("")
            self.console.info("workbench", "Waiting for recovery...")
            self.console.flush()
            await asyncio.sleep(self.options.recovery)
            self.services.seq_kv.is_slow = self.workload.final_operation == "read"
            await self.workload.finish([partial(self._perform, worker) for worker in self._workers])

    def _watch(self, event: str, message: Message) -> None:
        self.record.journal.log(event, message, self.time)
        if event in self._logged_events:
            self.console.info("net", f":{event} {shown(message)}")

    # Clients

    def _client(self, node_id: str) -> Client:
        return Client(node_id, self.network, self.options.timeout, self._on_timeout)

    async def _set_up(self, client: Client) -> None:
        """Sends a node the workload's first request, if there is one."""
        try:
            await self.workload.set_up(client, self.options.node_ids)
        except (NoReply, Refused, Malformed) as error:
            raise Aborted(advice.no_start(client, error), client.node_id) from error

    async def _operate(self, end: float) -> None:
        """Starts operations until this time, and waits until all have ended.

        Time is divided into slots of 1/rate seconds, one for each operation, which starts at a
        random moment of its slot. A late operation does not delay the next ones.

        In Maelstrom, requests overlap by chance, and only then a race between nodes shows. Here a
        third of the operations start together, one on each client if there are enough slots.
        """
        rng, slot, rate = seeded_rng(self.options.seed, "schedule"), now(), self.options.rate
        groups = len(self._workers) // self.workload.threads_per_node
        burst = max(1, min(groups, int(rate * TOGETHER)))
        while rate:
            count = burst if rng.random() < 0.5 / burst else 1
            slot = max(slot, now() - CATCH_UP)
            moment = slot + rng.random() * count / rate
            slot += count / rate
            if moment >= end:
                break
            await until(moment)
            if len(self._busy) == len(self._workers):  # wait for one, but not beyond the end
                timer = asyncio.get_running_loop().call_at(end, self._op_ended.set)
                await self._wait_for_op()
                timer.cancel()
            if now() < end:
                self._begin(count)
        await until(end)
        await self._rest()

    async def _follow(self, steps: Sequence[Step]) -> None:
        """Does these operations. Each client does its share in order."""

        async def do(worker: Worker) -> None:
            for step in steps:
                if step.client % len(self._workers) == worker.thread:
                    await until(self._start_time + step.time)
                    try:
                        if not self.workload.knows(step.f):
                            raise LookupError
                        await self._do(Next(worker, step.f, step.value))
                    except (AttributeError, LookupError, TypeError, ValueError) as error:
                        why = f"{self.options.workload} has no operation {schedule.text([step])}"
                        raise Aborted(f"--operations: {why}") from error

        await self.tasks.run_all(map(do, self._workers))

    async def _do(self, operation: Next) -> None:
        """Does an operation that can be repeated."""
        worker, f, value, _ = operation
        self.record.steps.append(Step(now() - self._start_time, worker.thread, f, value))
        await self._perform(*operation)

    def _begin(self, count: int) -> None:
        """Starts so many operations, if there are free workers that can do them."""
        for _ in range(count):
            free = [worker for worker in self._workers if worker.thread not in self._busy]
            if free and (operation := self.workload.next(free, self._workers, now())):
                self._busy.add(operation.worker.thread)
                self.tasks.start(self._do(operation))

    async def _rest(self) -> None:
        """Waits until all operations have ended."""
        while self._busy:
            await self._wait_for_op()

    async def _wait_for_op(self) -> None:
        self._op_ended.clear()
        await self._op_ended.wait()

    async def _perform(
        self, worker: Worker, f: str, value: Any = None, extras: Extras | None = None
    ) -> Op:
        """Does an operation, and records its invocation and its completion."""
        process, client = worker.process, self._client_of(worker)
        self._note(process, "invoke", f, value, extras=extras)
        try:
            result = await getattr(self.workload, f)(client, value)
        except (NoReply, Refused, Malformed, Crashed) as error:
            outcome = completion(error, f in self.workload.reads, self.workload.catches_errors)
            if outcome.problem:
                self.advice.malformed(client, f, value, outcome.problem)
            op = self._note(process, outcome.type, f, value, outcome.error, extras)
            if outcome.type == "info":  # it may still take effect, so a new process continues
                worker.process += len(self._workers)
                if not self.workload.reuses_clients:
                    is_timeout = isinstance(error, NoReply)
                    why = "its time-out" if is_timeout else "its operation had ended unknown"
                    self._stale[worker.thread] = why
        else:
            op = self._note(process, "ok", f, result, extras=extras)
        self._busy.discard(worker.thread)
        self._op_ended.set()
        return op

    def _client_of(self, worker: Worker) -> Client:
        """Returns a thread's client. Opens it for the first operation, and in place of another."""
        thread = worker.thread
        if why := self._stale.pop(thread, None):
            self.network.close_client(self._clients.pop(thread).client_id, why)
        if thread not in self._clients:
            self._clients[thread] = self._client(self.options.node_of(worker.process))
        return self._clients[thread]

    def _on_timeout(self, client: Client) -> None:
        """Records the circumstances of a request that gets no reply.

        A node that starts again has lost the requests that it had before.
        """
        is_lost = client.node_id in self.cluster.starting and client.request["type"] != "init"
        timeouts = self.record.facts.unanswered
        if not is_lost and len(timeouts) < MOST_UNANSWERED:
            timeouts.append(Unanswered(self.time, client.request_id, self.cluster.pipes()))

    def _note(
        self, process: int | str, type: str, f: str, value: Any, error: Any = None,
        extras: Extras | None = None,
    ) -> Op:  # fmt: skip
        """Records an event of the history."""
        op = Op(process, type, f, value, self.time, len(self.record.history), error, extras)
        worker = process if isinstance(process, str) else process % len(self._workers)
        client = self._clients.get(worker) if isinstance(worker, int) else None
        self.record.facts.clients.append(client.client_id if client else "")
        self.record.history.append(op)  # last, for those who read the record meanwhile
        if self.options.shows_operations:
            self.console.op(worker, op)
        return op

    # Progress

    async def _report_progress(self, end: float) -> None:
        """Shows how the run goes. This task only reads."""
        progress = Progress(self.record)
        while now() < end:
            if self.console.lost:  # nobody can read the output any more
                raise Aborted(f"stdout cannot be written to: {self.console.lost.strerror}")
            time = int((now() - end + self.options.time_limit) * SECOND)
            self.console.progress(progress.line(time, self.nemesis.shown))
            await asyncio.sleep(self.console.progress_interval)
