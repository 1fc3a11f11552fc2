"""Run the real client API, and asyncio programs that use it, in virtual time."""

import asyncio
import sys
import threading
import time
from collections.abc import Callable, Coroutine, Iterator
from contextlib import ExitStack, contextmanager, suppress
from functools import partial
from types import SimpleNamespace
from typing import Any
from unittest.mock import patch

from crescando.client.futures import waiting
from crescando.common.clock import time as store_time
from crescando.testing.harness import blocking
from crescando.testing.harness.imports import import_all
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
        self._calls: list[blocking.BlockingCall[Any]] = []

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

    def run_blocking[T](self, function: Callable[[], T]) -> asyncio.Future[T]:
        """Start a function that makes blocking calls of the client API, under `client_clock`."""
        self._calls.append(call := blocking.BlockingCall(self, function))
        return call.future

    def close(self) -> None:
        """Discard unfinished tasks and calls."""
        self.is_stopped = True
        for call in self._calls:
            call.abandon()
        self.set_exception_handler(lambda *_: None)
        for task in self.tasks:
            if (coroutine := task.get_coro()) is not None:
                with suppress(RuntimeError):  # Its cleanup awaits something.
                    coroutine.close()
        super().close()


_CLIENT_PACKAGES = (
    "crescando.client.",
    "crescando.query.",
    "crescando.cluster.session.",
)


@contextmanager
def client_clock(clock: VirtualTime) -> Iterator[None]:
    """Make the client modules use virtual time, in this thread and in its blocking calls only."""
    import_all(*_CLIENT_PACKAGES)
    thread = threading.get_ident()

    def monotonic() -> float:
        return (
            clock.now_s() if threading.get_ident() == thread or blocking.current_call() else time.monotonic()
        )

    virtual = SimpleNamespace(
        **vars(time) | {"monotonic": monotonic, "sleep": partial(blocking.sleep, time.sleep)}
    )
    replaced = (
        ("time", time, virtual),
        ("time", store_time, virtual),
        ("block", waiting.block, blocking.block),
    )
    with ExitStack() as patches:
        for module in [
            each for name, each in sys.modules.copy().items() if name.startswith(_CLIENT_PACKAGES)
        ]:
            for name, original, replacement in replaced:
                if vars(module).get(name) is original:
                    patches.enter_context(patch.object(module, name, replacement))
        yield
