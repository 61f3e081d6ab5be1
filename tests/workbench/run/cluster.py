"""The nodes of a run, whether they are processes or simulated."""

from __future__ import annotations

import asyncio
import os
import tempfile
from collections.abc import Callable
from functools import partial
from pathlib import Path

from workbench.clock import seeded_rng
from workbench.model.options import DATA_DIR_VARIABLE
from workbench.model.protocol import Malformed, NoReply, Refused
from workbench.model.record import Pipes, Record
from workbench.run import Observer
from workbench.run.client import InitClient, NetworkClient
from workbench.run.network import Network
from workbench.run.process import Process
from workbench.run.simulation import SimulatedNode
from workbench.run.tasks import Tasks
from workbench.run.validation import Validator, setup_failure
from workbench.store.node_log import NodeLog

INIT_TIMEOUT_SECONDS = 10.0
MAX_START_DELAY_SECONDS = 0.04
POLL_SECONDS = 0.1  # how often to check whether a node's process has exited


class Cluster:
    """Starts, kills, pauses and restarts the nodes, and connects them to the network.

    `on_timeout(client)` is called if a node does not reply to init.
    """

    def __init__(
        self,
        record: Record,
        network: Network,
        validator: Validator,
        tasks: Tasks,
        observer: Observer,
        on_timeout: Callable[[NetworkClient], object],
    ) -> None:
        self.node_ids, self.network = record.options.node_ids, network
        self.starting: set[str] = set()  # nodes that have not replied to init yet
        self._options, self._folder = record.options, record.folder
        self._validator, self._tasks = validator, tasks
        self._observer, self._on_timeout = observer, on_timeout
        self.nodes = {node_id: self._create_node(node_id) for node_id in self.node_ids}

    def _create_node(self, node_id: str) -> Process | SimulatedNode:
        options = self._options
        self.network.add_server(node_id)

        args = [arg.replace("{run}", str(self._folder)) for arg in options.args]
        argv = [str(options.bin), *args]
        env = _environment(self.data_dir(node_id) if options.has_data_dirs else None)
        time_decimals = 6 if options.simulate else 3
        log = NodeLog(self._folder / "node-logs", node_id, time_decimals)
        on_stdout = partial(self._on_stdout, node_id)
        on_stderr = partial(self._observer.on_stderr, node_id)

        if options.simulate:
            return SimulatedNode(node_id, argv, env, log, on_stdout, on_stderr, options)
        return Process(node_id, argv, env, log, on_stdout, on_stderr)

    def data_dir(self, node_id: str) -> Path:
        """Returns the node's $MAELSTROM_DATA_DIR."""
        return self._folder / "data" / node_id

    async def start(self) -> None:
        """Starts all nodes, and waits until they have replied to init.

        As in Maelstrom, the first node starts last, so it may receive a peer's message before its
        own init message.
        """
        first, *others = self.node_ids

        async def start_first() -> None:
            if others:
                rng = seeded_rng(self._options.seed, "start")
                await asyncio.sleep(rng.uniform(0, MAX_START_DELAY_SECONDS))
            await self.start_node(first)

        if not self._options.simulate:
            self._tasks.start(self._poll_processes())
        await self._tasks.run_all([*map(self.start_node, others), start_first()])

    def stop(self) -> None:
        for node in self.nodes.values():
            node.stop()

    async def start_node(self, node_id: str) -> None:
        """Starts or restarts a node, and waits until it has replied to init."""
        node = self.nodes[node_id]
        self.starting.add(node_id)
        node.start()
        # Reconnecting discards the messages that were queued for the node. This happens here and
        # not in `kill`, because a simulated node keeps handling messages until it actually dies.
        self.network.connect(node_id, node.receive)

        # A node may wait before it replies, and the clock fault can stretch that wait.
        slowdown = self._options.max_clock_rate if "clock" in self._options.nemesis else 1
        timeout = INIT_TIMEOUT_SECONDS * slowdown
        client = InitClient(node_id, self.network, timeout, self._on_timeout)
        try:
            reply = await client.ask("init", {"node_id": node_id, "node_ids": self.node_ids})
            if reply.get("type") != "init_ok":  # like Maelstrom, allow any other fields
                raise Malformed("wrong-type", expected_type="init_ok")
        except (NoReply, Refused, Malformed) as error:
            raise setup_failure(client, error) from error
        self.starting.discard(node_id)

    async def kill(self, node_id: str) -> None:
        """Kills a node, and waits until it is dead."""
        await self.nodes[node_id].kill()
        self._observer.on_kill(node_id)

    def pause(self, node_id: str) -> bool:
        """Pauses a node, unless it is still starting. Returns whether it was paused."""
        if node_id in self.starting:
            return False
        self._validator.ever_paused.add(node_id)
        self.nodes[node_id].pause()
        self.nodes[node_id].log.mark("paused")
        return True

    def resume(self, node_id: str) -> None:
        self.nodes[node_id].resume()
        self.nodes[node_id].log.mark("resumed")

    def set_clock_rate(self, node_id: str, rate: float) -> None:
        """Makes a simulated node's clock advance `rate` seconds per second of virtual time."""
        node = self.nodes[node_id]
        assert isinstance(node, SimulatedNode)  # see nemesis.SIMULATION_FAULTS
        node.set_clock_rate(rate)

    def pipes(self) -> dict[str, Pipes]:
        """Returns the state of each node's pipes. A simulated node reports empty pipes."""
        return {
            node_id: node.pipes() if isinstance(node, Process) else Pipes()
            for node_id, node in self.nodes.items()
        }

    async def _poll_processes(self) -> None:
        while True:
            await asyncio.sleep(POLL_SECONDS)
            for node in self.nodes.values():
                if isinstance(node, Process):
                    node.poll()

    def _on_stdout(self, node_id: str, line: bytes) -> None:
        if message := self._validator.parse(node_id, line):
            self.network.send(message, node_id)


def _environment(data_dir: Path | None) -> dict[str, str]:
    """Returns a node's environment variables, and creates its data directory if it has one."""
    # Nodes must not inherit these variables. The launcher sets PYTHONHASHSEED only to make
    # simulations deterministic, and an inherited data directory would be shared by all nodes.
    excluded = ("PYTHONHASHSEED", DATA_DIR_VARIABLE)
    env = {name: value for name, value in os.environ.items() if name not in excluded}
    env["TMPDIR"] = tempfile.gettempdir()  # the default, except that each trial has its own
    if data_dir:
        data_dir.mkdir(parents=True)
        env[DATA_DIR_VARIABLE] = str(data_dir.absolute())
    return env
