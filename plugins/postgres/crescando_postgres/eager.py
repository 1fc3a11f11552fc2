"""Runs a connection's coroutine directly from the callback that delivers its input.

Most statements complete without a wait. Waking a task for each would add a future, a scheduled callback and
an iteration of the event loop. The task is woken only when the coroutine ends or awaits anything but input.

Invariants:

- Every other wait belongs to the task, so cancelling the task cancels that wait.
- Between input and its next wait, the coroutine has no current task, and cannot use ``asyncio.timeout``.
"""

import asyncio
import types
from collections.abc import Coroutine, Generator
from typing import Any

_INPUT = object()


@types.coroutine
def more_input() -> Generator[Any]:
    """Suspend the coroutine of `EagerReader.run` until `EagerReader.resume`."""
    yield _INPUT


class EagerReader:
    """Shares one coroutine at a time between a task and a protocol's callback.

    Attributes
    ----------
    is_waiting : bool
        Whether the coroutine awaits `more_input`.
    """

    __slots__ = ("_coroutine", "_handed_back", "_step", "is_waiting")

    _coroutine: Coroutine[Any, None, Any]
    _handed_back: asyncio.Future[None]

    def __init__(self) -> None:
        self.is_waiting = False
        self._step: Any = _INPUT
        """What the coroutine has last yielded or raised."""

    def resume(self) -> None:
        """Continue a coroutine that `is_waiting`."""
        if self._handed_back.done():  # The task has been cancelled.
            return
        self.is_waiting = False
        try:
            step = self._coroutine.send(None)
        except BaseException as error:  # noqa: BLE001  # The task raises it.
            step = error
        if step is _INPUT:
            self.is_waiting = True
            return
        self._step = step
        if not self._handed_back.done():
            self._handed_back.set_result(None)

    @types.coroutine
    def run[T](self, coroutine: Coroutine[Any, None, T]) -> Generator[Any, None, T]:
        """Await a coroutine that may call `more_input`."""
        self._coroutine, loop = coroutine, asyncio.get_running_loop()
        thrown: BaseException | None = None
        try:
            while True:
                step = coroutine.send(None) if thrown is None else coroutine.throw(thrown)
                thrown = None
                if step is _INPUT:
                    self._step, self.is_waiting, self._handed_back = step, True, loop.create_future()
                    try:
                        yield from self._handed_back
                    except asyncio.CancelledError as error:
                        thrown = error
                    finally:
                        step, self._step, self.is_waiting = self._step, _INPUT, False
                    if isinstance(step, BaseException):
                        raise step
                    if thrown is not None:
                        if isinstance(step, asyncio.Future):
                            step.cancel()  # As the task would have, had it been waiting already.
                        continue
                try:
                    yield step
                except GeneratorExit:
                    raise
                except BaseException as error:  # noqa: BLE001  # The coroutine receives it.
                    thrown = error
        except StopIteration as stop:
            result: T = stop.value
            return result
        finally:
            thrown = None  # Its traceback refers to this frame.
            del self._coroutine
