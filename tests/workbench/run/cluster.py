"""The nodes of a run, as processes or simulated."""

from __future__ import annotations

import asyncio
import os
from collections.abc import Callable
from functools import partial
from pathlib import Path

from workbench.clock import Tasks, seeded_rng
from workbench.model.options import DATA_DIR_VARIABLE
from workbench.model.protocol import Malformed, Message, NoReply, Refused
from workbench.model.record import Pipes, Record
from workbench.run.client import Client
from workbench.run.guard import guard
from workbench.run.network import Network
from workbench.run.observer import Observer
from workbench.run.process import Process
from workbench.run.simulation import SimulatedNode
from workbench.run.validation import Validator, setup_failure
from workbench.store.node_log import NodeLog

INIT_TIMEOUT_SECONDS = 10.0
# The real Maelstrom starts the first node last, so a message from another node may arrive before
# that node's init. The first node is delayed here, too.
MAX_START_DELAY_SECONDS = 0.04
EXIT_POLL_SECONDS = 0.1


class InitClient(Client):
    """Sends a node its init. Leaves the network at the first reply, so a second one is noticed."""

    def _receive(self, message: Message) -> None:
        super()._receive(message)
        if self._pending_reply and self._pending_reply.done():
            self._network.close_client(self.client_id, "init")


class Cluster:
    """Starts, kills, pauses and restarts the nodes, and connects them to the network.

    `on_timeout(client)` is called if a node does not answer its init.
    """

    def __init__(
        self,
        record: Record,
        network: Network,
        validator: Validator,
        tasks: Tasks,
        observer: Observer,
        on_timeout: Callable[[Client], object],
    ) -> None:
        options, folder = record.options, record.folder
        self.node_ids, self.network = options.node_ids, network
        self.starting: set[str] = set()  # nodes that have not answered their init yet
        self.nodes: dict[str, Process | SimulatedNode] = {}
        self._options, self._validator, self._tasks = options, validator, tasks
        self._observer, self._on_timeout, self._folder = observer, on_timeout, folder
        # Simulated nodes are not processes, and need no guard.
        self._guard = None if options.simulate else guard()
        args = [word.replace("{run}", str(folder)) for word in options.args]
        command = [str(options.bin), *args]
        for node_id in self.node_ids:
            network.expect(node_id)  # messages to a node that starts later wait for it
            log = NodeLog(folder / "node-logs", node_id, 6 if options.simulate else 3)
            on_stdout = partial(self._on_stdout, node_id)
            on_stderr = partial(observer.on_stderr, node_id)
            env = _environment(self.data_dir(node_id) if options.has_data_dirs else None)
            node: Process | SimulatedNode
            if self._guard:
                node = Process(node_id, command, env, log, self._guard, on_stdout, on_stderr)
            else:
                node = SimulatedNode(
                    node_id, command, env, log, options, on_stdout, on_stderr, self.nodes
                )
            self.nodes[node_id] = node

    def data_dir(self, node_id: str) -> Path:
        """Returns the folder that a node gets in $MAELSTROM_DATA_DIR."""
        return self._folder / "data" / node_id

    async def start(self) -> None:
        """Starts all nodes, the first one a little later than the others."""
        first, *others = self.node_ids

        async def start_late() -> None:
            if others:
                rng = seeded_rng(self._options.seed, "start")
                await asyncio.sleep(rng.uniform(0, MAX_START_DELAY_SECONDS))
            await self.restart(first)

        if self._guard:
            self._tasks.start(self._watch_processes())
        await self._tasks.run_all([*map(self.restart, others), start_late()])

    def stop(self) -> None:
        """Ends all nodes for good."""
        for node in self.nodes.values():
            node.stop()

    async def restart(self, node_id: str) -> None:
        """Starts a node, for the first time or after a kill, and sends it its init."""
        node = self.nodes[node_id]
        self.starting.add(node_id)
        await node.start()
        # This empties the node's queue. A kill must not: a simulated one strikes at a later step of
        # the node, which may need its messages for that.
        self.network.start(node_id, node.receive)
        client = InitClient(node_id, self.network, INIT_TIMEOUT_SECONDS, self._on_timeout)
        try:
            reply = await client.ask("init", {"node_id": node_id, "node_ids": self.node_ids})
            if reply.get("type") != "init_ok":  # any other fields are fine, as in Maelstrom
                raise Malformed("wrong-type", expected_type="init_ok")
        except (NoReply, Refused, Malformed) as error:
            raise setup_failure(client, error) from error
        self.starting.discard(node_id)

    async def kill(self, node_id: str) -> None:
        """Kills a node. Returns when it is dead: a simulated node may take a few more steps."""
        await self.nodes[node_id].kill()
        self._observer.on_kill(node_id)

    def pause(self, node_id: str) -> bool:
        """Pauses a node. Returns False for a starting node: the real nemesis waits for init_ok."""
        if node_id in self.starting:
            return False
        self._validator.paused.add(node_id)
        self.nodes[node_id].pause()
        self.nodes[node_id].log.mark("paused")
        return True

    def resume(self, node_id: str) -> None:
        self.nodes[node_id].resume()
        self.nodes[node_id].log.mark("resumed")

    def set_rate(self, node_id: str, rate: float) -> None:
        """Lets a simulated node's clock run faster or slower than time, by this factor."""
        node = self.nodes[node_id]
        assert isinstance(node, SimulatedNode)  # see nemesis.SIMULATION_FAULTS
        node.set_rate(rate)

    def pipes(self) -> dict[str, Pipes]:
        """Returns the state of each node's pipes. A simulated node has no pipes, and no backlog."""
        return {
            name: node.pipes if isinstance(node, Process) else Pipes()
            for name, node in self.nodes.items()
        }

    async def _watch_processes(self) -> None:
        while True:
            await asyncio.sleep(EXIT_POLL_SECONDS)
            for node in self.nodes.values():
                if isinstance(node, Process):
                    node.abort_if_exited()

    def _on_stdout(self, node_id: str, line: bytes) -> None:
        if message := self._validator.parse(node_id, line):
            self.network.send(message)


def _environment(data_dir: Path | None) -> dict[str, str]:
    """Returns a node's environment variables, and creates its data folder if it has one."""
    # The launcher fixes the hash seed for simulations only. An inherited folder would be shared.
    private = ("PYTHONHASHSEED", DATA_DIR_VARIABLE)
    env = {name: value for name, value in os.environ.items() if name not in private}
    if data_dir:
        data_dir.mkdir(parents=True)
        env[DATA_DIR_VARIABLE] = str(data_dir.absolute())
    return env
