"""Runs one test: setup, operations under faults, recovery, and final reads."""

import asyncio
from collections.abc import Sequence
from dataclasses import replace
from functools import partial
from typing import Any

from workbench import clock
from workbench.checkers import raft
from workbench.checkers.overall import outages, run_verdict
from workbench.clock import SECOND, Deadlock, Interrupted, now, now_ns, seeded_rng, until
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
from workbench.model.verdict import Verdict, reason
from workbench.run import Observer
from workbench.run.client import NetworkClient, outcome_of
from workbench.run.cluster import Cluster
from workbench.run.nemesis import Nemesis
from workbench.run.network import Network
from workbench.run.program import SIMULATION_PATCHES, Patches
from workbench.run.services import Services
from workbench.run.tasks import Tasks
from workbench.run.validation import Validator, setup_failure
from workbench.workloads import check_history, client_timeout, workload_of
from workbench.workloads.workload import Extras, Invocation, Worker

MAX_RECORDED_TIMEOUTS = 200
MAX_BURST_SECONDS = 0.5  # a burst holds at most this many seconds' worth of operations
MAX_LAG_SECONDS = 0.1  # operations that are further behind schedule are skipped


def run_test(record: Record, observer: Observer | None = None) -> Verdict:
    """Runs the test described by `record.options`, fills in `record`, and checks the history."""
    observer = observer or Observer()
    execute(record, observer)
    observer.on_analysis()
    return check_run(record)


def execute(record: Record, observer: Observer | None = None) -> None:
    """Like `run_test`, but does not check the history.

    If the run stops early, the reason is stored in `record.metadata` instead of being raised.
    """

    async def main() -> None:  # a Runner can only be created on the event loop
        await Runner(record, observer or Observer()).run()

    (record.folder / "node-logs").mkdir(parents=True, exist_ok=True)
    metadata, is_simulated = record.metadata, record.options.simulate
    patches = SIMULATION_PATCHES if is_simulated else ()
    try:
        with clock.interruptible(), Patches(*patches):
            clock.run(main(), virtual=is_simulated)
    except Interrupted as signal:
        case = "running" if record.history else "starting"
        details = {"case": case, "by": str(signal), "after": metadata.end}
        metadata.interruption = Finding("interrupted", details=details)
    except ProtocolViolation as violation:
        metadata.violation = replace(violation.finding, time=metadata.end)
    except Aborted as abort:
        metadata.abort = replace(abort.finding, time=metadata.end)
    except Deadlock:
        metadata.abort = Finding("deadlock", time=metadata.end)


def check_run(record: Record) -> Verdict:
    """Runs the checkers on a finished run, and stores their results and findings in `record`.

    With --strict, a violated Raft invariant or a checker's warning is recorded as a violation,
    which makes the run invalid. Ctrl-C stops the workload's checker, in which case the verdict is
    unknown.
    """
    options, metadata = record.options, record.metadata
    if options.strict and not metadata.violation:
        _check_raft_invariants(record)

    # Read this now, because an interruption during the analysis below also sets `early_end`.
    stopped_early = bool(metadata.early_end)
    try:
        with clock.interruptible():
            verdict = check_history(options.workload, record.history, options, stopped_early)
    except Interrupted as signal:
        metadata.interruption = reason("interrupted", case="analysis", by=str(signal))
        verdict = Verdict.of(None, {})

    outage_findings = list(outages(record))
    if options.strict and not metadata.violation:
        if verdict.warnings:
            metadata.violation = verdict.warnings[0]
        elif outage_findings and verdict.valid:
            # An outage must not replace another reason why the run is not valid.
            metadata.violation = outage_findings[0]

    verdict = replace(verdict, findings=[*verdict.findings, *outage_findings])
    verdict = run_verdict(record, verdict, workload_of(options).may_all_fail, stopped_early)
    record.results, metadata.checker_findings = verdict.results, verdict.findings
    return verdict


def _check_raft_invariants(record: Record) -> None:
    """Records the first violation of a Raft invariant, if any.

    If the Raft checker itself raises an exception, the test is recorded as aborted.
    """
    metadata = record.metadata
    try:
        findings = raft.check(record, workload_of(record.options).is_linearizable)
        violations = (finding for finding in findings if finding.severity == "warning")
        metadata.violation = next(violations, None)
    except Exception as error:
        if not metadata.abort:
            metadata.abort = reason("checker-bug", error=repr(error))


class Runner:
    """Drives the cluster, the clients and the nemesis, and records the history.

    As in Jepsen, each worker thread performs one operation at a time on behalf of a logical
    process. Here the threads are asyncio tasks.
    """

    def __init__(self, record: Record, observer: Observer) -> None:
        options = record.options
        self._record, self._options, self._observer = record, options, observer
        self._tasks = Tasks()
        workload_class = workload_of(options)
        self._workload = workload_class(seeded_rng(options.seed, "workload"), options)
        self._network = Network(options, self._on_message)
        self._validator = Validator(self._network, record)
        self._cluster = Cluster(
            record, self._network, self._validator, self._tasks, observer, self._on_timeout
        )
        self._services = Services(seeded_rng(options.seed, "services"))
        self._services.connect(self._network)
        record_fault = partial(self._record_event, "nemesis", "info")
        self._nemesis = Nemesis(self._cluster, options, record_fault)

        self._workers = [Worker(thread=n, process=n) for n in range(options.concurrency)]
        self._clients: dict[int, NetworkClient] = {}  # keyed by thread number
        # For each thread that needs a new client, the reason for closing the old client.
        self._close_reasons: dict[int, str] = {}
        self._busy: set[int] = set()  # threads with an operation in flight
        self._op_completed = asyncio.Event()
        self._start_time = 0.0  # when setup finished

    async def run(self) -> None:
        """Runs the test. Always stops the nodes afterwards, even after an error or a signal."""
        loop = asyncio.get_running_loop()
        for number in clock.STOP_SIGNALS:
            loop.add_signal_handler(number, self._tasks.fail, Interrupted(number.name))
        try:
            await self._tasks.run(self._run_phases())
        finally:
            self._record.metadata.end = now_ns()
            self._cluster.stop()

    # Phases

    async def _run_phases(self) -> None:
        await self._cluster.start()
        clients = [self._open_client(node_id) for node_id in self._options.node_ids]
        await self._tasks.run_all(map(self._set_up, clients))
        await self._run_main_phase()
        if self._workload.final_operation:
            await self._run_final_phase()

    async def _set_up(self, client: NetworkClient) -> None:
        try:
            await self._workload.set_up(client, self._options.node_ids)
        except (NoReply, Refused, Malformed) as error:
            raise setup_failure(client, error) from error

    async def _run_main_phase(self) -> None:
        """Runs operations and faults until the time limit, and then heals the faults."""
        options, tasks, nemesis = self._options, self._tasks, self._nemesis
        self._start_time = now()
        self._record.metadata.start = now_ns()
        deadline = self._start_time + options.time_limit
        steps = schedule.parse(options.schedule)
        faults = [tasks.start(nemesis.cycle_fault(name, deadline)) for name in options.nemesis]
        tasks.start(self._observer.watch(nemesis.active))

        if steps:
            await self._run_schedule([step for step in steps if step.time < options.time_limit])
            await until(deadline)
        else:
            await self._generate_operations(deadline)
        nemesis.clients_done.set()
        await asyncio.gather(*faults)

        if steps:
            await self._run_schedule([step for step in steps if step.time >= options.time_limit])
        elif faults and options.rate:
            # After healing, give every worker one more operation. Without this step, a node that
            # lost data in the last kill could pass the test, as it can in Maelstrom, because no
            # client would contact it again.
            self._start_operations(len(self._workers))
            await self._wait_until_idle()

    async def _run_final_phase(self) -> None:
        """Gives the nodes time to converge, and then runs the final reads."""
        self._observer.on_recovery()
        await asyncio.sleep(self._options.recovery)
        self._services.seq_kv.reads_oldest = self._workload.final_operation == "read"
        await self._workload.finish([partial(self._perform, worker) for worker in self._workers])

    # Scheduling

    async def _generate_operations(self, deadline: float) -> None:
        """Starts random operations until `deadline`, and waits for them to complete.

        Each operation starts at a random time within its own slot of 1/rate seconds, so a late
        operation does not delay the following ones.

        Races only show up when requests overlap. Maelstrom leaves overlap to chance, but here about
        a third of the operations start in bursts, with up to one operation per client.
        """
        rng = seeded_rng(self._options.seed, "schedule")
        rate = self._options.rate
        groups = len(self._workers) // self._workload.threads_per_node
        burst_size = max(1, min(groups, int(rate * MAX_BURST_SECONDS)))

        slot = now()
        while rate:
            is_burst = rng.random() < 0.5 / burst_size
            count = burst_size if is_burst else 1
            slot = max(slot, now() - MAX_LAG_SECONDS)
            start_at = slot + rng.random() * count / rate
            slot += count / rate
            if start_at >= deadline:
                break

            await until(start_at)
            await self._wait_for_free_worker(deadline)
            if now() < deadline:
                self._start_operations(count)

        await until(deadline)
        await self._wait_until_idle()

    def _start_operations(self, count: int) -> None:
        """Starts `count` random operations, or fewer if not enough suitable workers are free."""
        for _ in range(count):
            free = [worker for worker in self._workers if worker.thread not in self._busy]
            if not free:
                return
            if operation := self._workload.next_invocation(free, self._workers, now()):
                self._busy.add(operation.worker.thread)
                self._tasks.start(self._perform_step(operation))

    async def _run_schedule(self, steps: Sequence[ScheduledOp]) -> None:
        """Performs the operations given by --operations, in order for each worker."""

        async def run_worker(worker: Worker) -> None:
            for step in steps:
                if step.client % len(self._workers) == worker.thread:
                    await until(self._start_time + step.time)
                    await self._perform_scheduled(worker, step)

        await self._tasks.run_all(map(run_worker, self._workers))

    async def _perform_scheduled(self, worker: Worker, step: ScheduledOp) -> None:
        invalid = Aborted(
            "unknown-operation", workload=self._options.workload, operation=schedule.dumps([step])
        )
        if not self._workload.supports(step.f):
            raise invalid
        try:
            await self._perform_step(Invocation(worker, step.f, step.value))
        except (AttributeError, LookupError, TypeError, ValueError) as error:
            raise invalid from error  # the user's value has the wrong shape

    async def _wait_for_free_worker(self, deadline: float) -> None:
        """Waits until a worker is free, or until `deadline`."""
        if len(self._busy) == len(self._workers):
            timer = asyncio.get_running_loop().call_at(deadline, self._op_completed.set)
            await self._wait_for_completion()
            timer.cancel()

    async def _wait_until_idle(self) -> None:
        while self._busy:
            await self._wait_for_completion()

    async def _wait_for_completion(self) -> None:
        self._op_completed.clear()
        await self._op_completed.wait()

    # Operations

    async def _perform_step(self, operation: Invocation) -> None:
        """Performs an operation, and adds it to `record.steps` so that it can be replayed."""
        worker, f, value, _ = operation
        self._record.steps.append(ScheduledOp(now() - self._start_time, worker.thread, f, value))
        await self._perform(*operation)

    async def _perform(
        self, worker: Worker, f: str, value: Any = None, extras: Extras | None = None
    ) -> Op:
        """Performs an operation and records both of its events. Returns the completion event."""
        workload, process = self._workload, worker.process
        client = self._client_of(worker)
        invocation = self._record_event(process, "invoke", f, value, extras=extras)

        try:
            result = await getattr(workload, f)(client, value)
        except (NoReply, Refused, Malformed, Crashed) as error:
            is_read = f in workload.reads
            outcome = outcome_of(error, is_read, workload.catches_errors)
            if outcome.problem:
                self._validator.report_malformed_reply(client, outcome.problem)
            completion = self._record_event(process, outcome.type, f, value, outcome.error, extras)
            if outcome.type == "info":
                # The operation may still take effect, so its process can never invoke another.
                self._replace_process(worker, error)
        else:
            completion = self._record_event(process, "ok", f, result, extras=extras)
            self._nemesis.served_at[client.node_id] = invocation.time / SECOND

        self._busy.discard(worker.thread)
        self._op_completed.set()
        return completion

    def _replace_process(self, worker: Worker, error: Exception) -> None:
        """Gives a worker a new process. Unless clients are reused, marks its client for closing."""
        worker.process += len(self._workers)
        if not self._workload.reuses_clients:
            reason = "timeout" if isinstance(error, NoReply) else "unknown-outcome"
            self._close_reasons[worker.thread] = reason

    def _client_of(self, worker: Worker) -> NetworkClient:
        """Returns a worker's client, opening a new one if necessary."""
        thread = worker.thread
        if reason := self._close_reasons.pop(thread, None):
            old_client = self._clients.pop(thread)
            self._network.close_client(old_client.client_id, reason)
        if thread not in self._clients:
            self._clients[thread] = self._open_client(self._options.node_of(worker.process))
        return self._clients[thread]

    def _open_client(self, node_id: str) -> NetworkClient:
        return NetworkClient(
            node_id, self._network, client_timeout(self._options), self._on_timeout
        )

    # Recording

    def _record_event(
        self,
        process: int | str,
        type: str,
        f: str,
        value: Any,
        error: Any = None,
        extras: Extras | None = None,
    ) -> Op:
        """Appends an event to the history, and returns it."""
        index = len(self._record.history)
        op = Op(process, type, f, value, now_ns(), index, error, extras)

        thread: int | str
        if isinstance(process, str):  # the nemesis, which has no client
            thread = process
            client_id, request_id = "", -1
        else:
            thread = process % len(self._workers)
            client = self._clients[thread]
            client_id, request_id = client.client_id, client.request_id

        self._record.metadata.clients.append(client_id)
        self._record.metadata.requests.append(request_id)
        self._record.history.append(op)
        self._observer.on_op(thread, op)
        return op

    def _on_message(self, event: str, message: Message) -> None:
        # The event loop takes one more turn after the nodes are stopped. A message that is due then
        # was still in flight when the run ended.
        if self._record.metadata.end:
            return
        self._record.journal.log(event, message, now_ns())
        self._observer.on_message(event, message)

    def _on_timeout(self, client: NetworkClient) -> None:
        """Records a request timeout together with the current state of every node's pipes.

        The `explain` package uses this information to diagnose the timeout.
        """
        # Do not record the timeout if the node is restarting after a kill. Such timeouts are
        # expected and need no diagnosis.
        if client.node_id in self._cluster.starting and client.request["type"] != "init":
            return
        timeouts = self._record.metadata.unanswered
        if len(timeouts) < MAX_RECORDED_TIMEOUTS:
            timeouts.append(RequestTimeout(now_ns(), client.request_id, self._cluster.pipes()))
