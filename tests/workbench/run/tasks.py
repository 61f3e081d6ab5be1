"""Structured concurrency for a run, since Python 3.10 has no asyncio.TaskGroup."""

import asyncio
from collections.abc import Coroutine, Iterable
from typing import Any


class Tasks:
    """A task group. The first exception in any task or loop callback cancels all tasks."""

    def __init__(self) -> None:
        loop = asyncio.get_running_loop()
        self._failed: asyncio.Future[None] = loop.create_future()
        self._running: dict[asyncio.Task[Any], None] = {}  # an ordered set, for determinism
        loop.set_exception_handler(self._on_callback_error)

    def start(self, coroutine: Coroutine[Any, Any, Any]) -> asyncio.Task[Any]:
        task = asyncio.get_running_loop().create_task(coroutine)
        self._running[task] = None
        task.add_done_callback(self._on_done)
        return task

    async def run_all(self, coroutines: Iterable[Coroutine[Any, Any, Any]]) -> None:
        """Runs coroutines concurrently, and waits for all of them."""
        tasks = [self.start(coroutine) for coroutine in coroutines]
        await asyncio.gather(*tasks)

    def fail(self, error: BaseException) -> None:
        """Makes `run` raise this error, unless it is already stopping."""
        if not self._failed.done():
            self._failed.set_exception(error)

    async def run(self, main: Coroutine[Any, Any, None]) -> None:
        """Runs until `main` returns or any task fails, and then cancels the remaining tasks."""
        try:
            main_task = self.start(main)
            await asyncio.wait([main_task, self._failed], return_when="FIRST_COMPLETED")
            if self._failed.done():
                self._failed.result()  # raises the error that was passed to `fail`
        finally:
            self._failed.cancel()
            for task in self._running:
                task.cancel()
            await asyncio.gather(*self._running, return_exceptions=True)

    def _on_done(self, task: asyncio.Task[Any]) -> None:
        del self._running[task]
        if not task.cancelled() and (error := task.exception()):
            self.fail(error)

    def _on_callback_error(self, loop: object, context: dict[str, Any]) -> None:
        self.fail(context.get("exception") or RuntimeError(context["message"]))
