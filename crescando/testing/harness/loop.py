"""Run the real client API, and asyncio programs that use it, in virtual time."""

from __future__ import annotations

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from crescando.transport.simulated import VirtualTime


class VirtualLoop(asyncio.BaseEventLoop):
    """The event loop of one simulated application; it also stands in for the store's `LoopThread`."""

    def __init__(self, clock: VirtualTime) -> None:
        super().__init__()
        self.loop = self.scheduler = self
        self.lock = threading.Lock()
        self.is_stopped = False
        self.tasks: list[asyncio.Task[None]] = []
        self.now_s = clock.now_s
        self._clock = clock

    def time(self) -> float:
        return self.now_s()

    def call_at(  # type: ignore[override]
        self, when: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> Any:
        def run() -> None:
            if self.is_stopped:
                return
            asyncio._set_running_loop(self)
            try:
                callback(*args)
            finally:
                asyncio._set_running_loop(None)

        return self._clock.call_at(when, run)

    def call_later(  # type: ignore[override]
        self, delay: float, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> Any:
        return self.call_at(self.time() + delay, callback, *args)

    def call_soon(  # type: ignore[override]
        self, callback: Callable[..., object], *args: Any, context: Any = None
    ) -> Any:
        return self.call_at(0.0, callback, *args)

    call_soon_threadsafe = call_threadsafe = call_soon  # type: ignore[assignment]

    def call(self, function: Callable[[], Any]) -> Any:
        """Call a function at once, since there is only one thread."""
        return function()

    def spawn(self, program: Coroutine[Any, Any, None]) -> None:
        """Start a task."""
        self.tasks.append(self.create_task(program))

    def close(self) -> None:
        """Discard unfinished tasks."""
        self.is_stopped = True
        self.set_exception_handler(lambda *_: None)
        for task in self.tasks:
            with suppress(RuntimeError):  # Its cleanup awaits something.
                task.get_coro().close()
        super().close()


@contextmanager
def client_clock(clock: VirtualTime) -> Iterator[None]:
    """Make the imported client modules measure deadlines in virtual time, in this thread only."""
    thread = threading.get_ident()
    virtual = SimpleNamespace(**vars(time))
    virtual.monotonic = lambda: clock.now_s() if threading.get_ident() == thread else time.monotonic()
    with ExitStack() as patches:
        for name, module in list(sys.modules.items()):
            if name.startswith("crescando.client.") and vars(module).get("time") is time:
                patches.enter_context(patch.object(module, "time", virtual))
        yield
