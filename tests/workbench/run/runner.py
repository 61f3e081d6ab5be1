"""One test: starts the nodes, operates on them while faults come and go, and reads at the end."""

from __future__ import annotations

import asyncio
from collections.abc import Callable, Coroutine, Sequence
from contextlib import nullcontext
from dataclasses import replace
from functools import partial
from typing import Any

from workbench import clock
from workbench.clock import (
    SECOND,
    Deadlock,
    Interrupted,
    Tasks,
    interruptible,
    now,
    seeded_rng,
    until,
)
from workbench.model import schedule
from workbench.model.finding import Finding
from workbench.model.history import Op
from workbench.model.protocol import (
    Aborted,
    Crashed,
    Malformed,
    Message,
    NoReply,
    ProtocolViolation,
    Refused,
)
from workbench.model.record import Record, RequestTimeout
from workbench.model.schedule import ScheduledOp
from workbench.model.verdict import Verdict
from workbench.run.client import Client, completion
from workbench.run.cluster import Cluster
from workbench.run.nemesis import Nemesis
from workbench.run.network import Network, draw_latency
from workbench.run.observer import Observer
from workbench.run.program import RUN_STAND_INS, replaced
from workbench.run.services import Services, connect
from workbench.run.validation import Validator, setup_failure
from workbench.workloads import check_run, client_timeout, workload_of
from workbench.workloads.workload import Extras, Invocation, Worker

MAX_RECORDED_TIMEOUTS = 200
MAX_BURST_SECONDS = 0.5  # the operations of this much time may start together
MAX_LAG_SECONDS = 0.1  # operations that are overdue by more are skipped


def run_test(
    record: Record,
    observer: Observer | None = None,
    beside: Callable[[], Coroutine[Any, Any, None]] | None = None,
) -> Verdict:
    """Runs the test of a new record, fills the record, and checks it.

    `beside()` is a background task: it starts with the first operation, and ends with the test.
    """
    (record.folder / "node-logs").mkdir(parents=True, exist_ok=True)
    runner = Runner(record, observer, beside)
    runner.run()
    runner.observer.on_analysis()
    return check_run(record)


class Runner:
    """Starts the nodes, runs operations and faults, and records what happens."""

    def __init__(
        self,
        record: Record,
        observer: Observer | None = None,
        beside: Callable[[], Coroutine[Any, Any, None]] | None = None,
    ) -> None:
        self.record, self.options = record, record.options
        self.observer, self._beside = observer or Observer(), beside
        self.workload = workload_of(record.options)(
            seeded_rng(self.options.seed, "workload"), self.options
        )
        self._clients: dict[int, Client] = {}  # by thread; opened by its first operation
        self._close_reasons: dict[int, str] = {}  # by thread: why its client must be replaced
        self._workers = [Worker(n, n) for n in range(self.options.concurrency)]
        self._busy: set[int] = set()  # threads with an operation in flight
        self._op_ended = asyncio.Event()  # set when an operation ends

    def run(self) -> None:
        """Runs the test, and stops the nodes."""
        metadata = self.record.metadata
        try:
            is_simulated = self.options.simulate
            with interruptible(), replaced(*RUN_STAND_INS) if is_simulated else nullcontext():
                clock.run(self._main(), is_simulated)
        except Interrupted as signal:
            case = "running" if self.record.history else "starting"
            details = {"case": case, "by": str(signal), "after": metadata.end}
            metadata.interruption = Finding("interrupted", details=details)
        except ProtocolViolation as violation:
            metadata.violation = replace(violation.finding, time=metadata.end)
        except Aborted as abort:
            metadata.abort = replace(abort.finding, time=metadata.end)
        except Deadlock:
            metadata.abort = Finding("deadlock", time=metadata.end)

    @property
    def time(self) -> int:
        """The current time in ns, as recorded for events, messages and log lines."""
        return int(now() * SECOND)

    async def _main(self) -> None:
        self.tasks = Tasks()
        loop = asyncio.get_running_loop()
        for number in clock.STOP_SIGNALS:
            loop.add_signal_handler(number, self.tasks.fail, Interrupted(number.name))
        options, seed = self.options, self.options.seed
        latency = partial(draw_latency, options.latency, options.latency_dist)
        self.network = Network(
            latency,
            seed,
            self._log_message,
            options.independent_delivery,
            options.simulate,
            options.uneven,
        )
        self.validator = Validator(self.network, self.record)
        self.cluster = Cluster(
            self.record, self.network, self.validator, self.tasks, self.observer, self._on_timeout
        )
        self.services = Services(seeded_rng(seed, "services"))
        connect(self.services, self.network)
        self.nemesis = Nemesis(
            self.cluster,
            seeded_rng(seed, "nemesis"),
            partial(self._record_event, "nemesis", "info"),
            options.nemesis_interval,
            options.partition_kinds,
            options.kill_targets,
            {"loss": options.loss, "duplicate": options.duplicate},
            options.max_clock_rate,
        )
        try:
            await self.tasks.run(self._test())
        finally:
            self.record.metadata.end = self.time
            self.cluster.stop()

    async def _test(self) -> None:
        """Runs the phases of the test: setup, operations under faults, recovery, final reads."""
        await self.cluster.start()
        clients = [self._client(node_id) for node_id in self.options.node_ids]
        await self.tasks.run_all(map(self._set_up, clients))
        self._start_time, self.record.metadata.start = now(), self.time
        time_limit = self.options.time_limit
        end = self._start_time + time_limit
        steps = schedule.steps(self.options.operations)
        faults = [self.tasks.start(self.nemesis.cycle_fault(f, end)) for f in self.options.nemesis]
        self.tasks.start(self.observer.watch(self.nemesis.active))
        if self._beside:
            self.tasks.start(self._beside())
        if steps:
            await self._run_schedule([step for step in steps if step.time < time_limit])
            await until(end)
        else:
            await self._generate_operations(end)
        self.nemesis.clients_done.set()
        await asyncio.gather(*faults)
        if steps:
            await self._run_schedule([step for step in steps if step.time >= time_limit])
        elif faults and self.options.rate:
            # One more round after the faults: in Maelstrom, a node that lost data in a kill may
            # pass because no client asks it again.
            self._start_operations(len(self._workers))
            await self._wait_until_idle()
        if self.workload.final_operation:
            self.observer.on_recovery()
            await asyncio.sleep(self.options.recovery)
            self.services.seq_kv.reads_oldest = self.workload.final_operation == "read"
            await self.workload.finish([partial(self._perform, worker) for worker in self._workers])

    def _log_message(self, event: str, message: Message) -> None:
        self.record.journal.log(event, message, self.time)
        self.observer.on_message(event, message)

    # Clients

    def _client(self, node_id: str) -> Client:
        return Client(node_id, self.network, client_timeout(self.options), self._on_timeout)

    async def _set_up(self, client: Client) -> None:
        """Sends a node the workload's first request, if there is one."""
        try:
            await self.workload.set_up(client, self.options.node_ids)
        except (NoReply, Refused, Malformed) as error:
            raise setup_failure(client, error) from error

    async def _generate_operations(self, end: float) -> None:
        """Starts random operations until `end`, and waits until all have completed.

        Time is divided into slots of 1/rate seconds, one for each operation, which starts at a
        random moment of its slot. A late operation does not delay the next ones.

        A race between nodes shows only if requests overlap, which Maelstrom leaves to chance. Here
        a third of the operations start together, one on each client if there are enough slots.
        """
        rng, slot, rate = seeded_rng(self.options.seed, "schedule"), now(), self.options.rate
        groups = len(self._workers) // self.workload.threads_per_node
        burst = max(1, min(groups, int(rate * MAX_BURST_SECONDS)))
        while rate:
            count = burst if rng.random() < 0.5 / burst else 1
            slot = max(slot, now() - MAX_LAG_SECONDS)
            moment = slot + rng.random() * count / rate
            slot += count / rate
            if moment >= end:
                break
            await until(moment)
            if len(self._busy) == len(self._workers):  # wait for a free worker, at most until `end`
                timer = asyncio.get_running_loop().call_at(end, self._op_ended.set)
                await self._wait_for_op()
                timer.cancel()
            if now() < end:
                self._start_operations(count)
        await until(end)
        await self._wait_until_idle()

    async def _run_schedule(self, steps: Sequence[ScheduledOp]) -> None:
        """Performs the operations of --operations. Each client performs its own in order."""

        async def do(worker: Worker) -> None:
            for step in steps:
                if step.client % len(self._workers) == worker.thread:
                    await until(self._start_time + step.time)
                    try:
                        if not self.workload.supports(step.f):
                            raise LookupError
                        await self._perform_step(Invocation(worker, step.f, step.value))
                    except (AttributeError, LookupError, TypeError, ValueError) as error:
                        raise Aborted(
                            "unknown-operation",
                            workload=self.options.workload,
                            operation=schedule.text([step]),
                        ) from error

        await self.tasks.run_all(map(do, self._workers))

    async def _perform_step(self, operation: Invocation) -> None:
        """Performs an operation, and records it as a step that --operations can replay."""
        worker, f, value, _ = operation
        self.record.steps.append(ScheduledOp(now() - self._start_time, worker.thread, f, value))
        await self._perform(*operation)

    def _start_operations(self, count: int) -> None:
        """Starts up to `count` operations, as far as suitable workers are free."""
        for _ in range(count):
            free = [worker for worker in self._workers if worker.thread not in self._busy]
            if free and (operation := self.workload.next_invocation(free, self._workers, now())):
                self._busy.add(operation.worker.thread)
                self.tasks.start(self._perform_step(operation))

    async def _wait_until_idle(self) -> None:
        """Waits until all operations have ended."""
        while self._busy:
            await self._wait_for_op()

    async def _wait_for_op(self) -> None:
        self._op_ended.clear()
        await self._op_ended.wait()

    async def _perform(
        self, worker: Worker, f: str, value: Any = None, extras: Extras | None = None
    ) -> Op:
        """Performs an operation, and records its invocation and completion. Returns the latter."""
        process, client = worker.process, self._client_of(worker)
        invocation = self._record_event(process, "invoke", f, value, extras=extras)
        try:
            result = await getattr(self.workload, f)(client, value)
        except (NoReply, Refused, Malformed, Crashed) as error:
            outcome = completion(error, f in self.workload.reads, self.workload.catches_errors)
            if outcome.problem:
                self.validator.malformed_reply(client, outcome.problem)
            op = self._record_event(process, outcome.type, f, value, outcome.error, extras)
            if outcome.type == "info":  # it may still take effect, so a new process continues
                worker.process += len(self._workers)
                if not self.workload.reuses_clients:
                    after = "timeout" if isinstance(error, NoReply) else "unknown-outcome"
                    self._close_reasons[worker.thread] = after
        else:
            op = self._record_event(process, "ok", f, result, extras=extras)
            self.nemesis.served_at[client.node_id] = invocation.time / SECOND
        self._busy.discard(worker.thread)
        self._op_ended.set()
        return op

    def _client_of(self, worker: Worker) -> Client:
        """Returns a worker's client. Opens a new client if the worker has none, or a stale one."""
        thread = worker.thread
        if why := self._close_reasons.pop(thread, None):
            self.network.close_client(self._clients.pop(thread).client_id, why)
        if thread not in self._clients:
            self._clients[thread] = self._client(self.options.node_of(worker.process))
        return self._clients[thread]

    def _on_timeout(self, client: Client) -> None:
        """Records the circumstances of a request that gets no reply.

        Skips the requests to a restarting node, which has lost them in the kill.
        """
        is_lost = client.node_id in self.cluster.starting and client.request["type"] != "init"
        timeouts = self.record.metadata.unanswered
        if not is_lost and len(timeouts) < MAX_RECORDED_TIMEOUTS:
            timeouts.append(RequestTimeout(self.time, client.request_id, self.cluster.pipes()))

    def _record_event(
        self,
        process: int | str,
        type: str,
        f: str,
        value: Any,
        error: Any = None,
        extras: Extras | None = None,
    ) -> Op:
        """Records an event of the history."""
        op = Op(process, type, f, value, self.time, len(self.record.history), error, extras)
        worker = process if isinstance(process, str) else process % len(self._workers)
        client = self._clients.get(worker) if isinstance(worker, int) else None
        self.record.metadata.clients.append(client.client_id if client else "")
        self.record.history.append(op)  # last, so that a concurrent reader finds the client
        self.observer.on_op(worker, op)
        return op
