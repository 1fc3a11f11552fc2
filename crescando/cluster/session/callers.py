"""Tie a transaction block to the thread or asyncio task that has begun it.

BEGIN adds a mark to the caller's `contextvars` context. A caller owns the block if it has that mark and is
the same thread or task. The mark also distinguishes the jobs of a pool that gives each its own context, as
`asyncio.to_thread` does. A caller that has only the mark was started by the owner.

A notebook runs each cell in another task and context, so there the block belongs to the thread.
"""

import asyncio
import threading
import weakref
from collections.abc import Callable
from contextvars import ContextVar
from typing import Any

from crescando.common.threads import this_thread

_KERNELS = ("ipykernel", "IPython", "marimo")
"""The packages whose tasks run the cells of a notebook."""


class _Mark:
    """Names a block, without keeping its store alive. `key` is 0 after the block's end."""

    __slots__ = ("__weakref__", "key")

    def __init__(self, key: int) -> None:
        self.key = key


class _Thread(threading.local):
    """Python frees these attributes when their thread ends."""

    def __init__(self) -> None:
        self.life = _Mark(0)
        self.cell_marks: tuple[_Mark, ...] = ()


_THREAD = _Thread()
_MARKS = ContextVar[tuple[_Mark, ...]]("blocks", default=())


def inherited_keys() -> list[int]:
    """Return the keys of the blocks that the caller has begun, or within which it was started."""
    marks = _MARKS.get()
    if _THREAD.cell_marks and ((task := _current_task()) is None or _is_cell(task)):
        marks += _THREAD.cell_marks
    return [each.key for each in marks]


class Ownership:
    """The caller's ownership of the block `key`. If the caller ends before `release`, `abandon` is called."""

    def __init__(self, key: int, abandon: Callable[[], None]) -> None:
        mark, task = _Mark(key), _current_task()
        self._thread, self._has_loop = _current_thread(), asyncio._get_running_loop() is not None
        self._task = None if task is None or _is_cell(task) else task
        self._on_gone: Callable[[object], None] = lambda _: abandon()
        self._life, self._mark = weakref.ref(_THREAD.life, self._on_gone), weakref.ref(mark, self._on_gone)
        if self._task is not None:
            self._task.add_done_callback(self._on_gone)
        elif self._has_loop:
            _THREAD.cell_marks = _with(_THREAD.cell_marks, mark)
        _MARKS.set(_with(_MARKS.get(), mark))

    def is_current(self) -> bool:
        """Return whether a caller that has inherited the key is the owner."""
        if _current_thread() != self._thread:
            return False
        if not self._has_loop:
            return True  # An event loop that the owner runs within its block is part of it.
        task = _current_task()
        return task is self._task if self._task is not None else task is None or _is_cell(task)

    def runs_in(self, thread: int) -> bool:
        """Return whether the owner is alive, and cannot continue while a thread is blocked."""
        is_alive = self._life() is not None and self._mark() is not None
        return thread == self._thread and is_alive and not (self._task is not None and self._task.done())

    def release(self) -> None:
        """Record the end of the block; any thread may call this."""
        if (mark := self._mark()) is not None:
            mark.key = 0
        if (task := self._task) is None:
            return
        if asyncio._get_running_loop() is (loop := task.get_loop()):
            task.remove_done_callback(self._on_gone)
        elif not loop.is_closed():
            try:
                loop.call_soon_threadsafe(task.remove_done_callback, self._on_gone)
            except RuntimeError:  # The loop has just been closed.
                return


def _with(marks: tuple[_Mark, ...], new: _Mark) -> tuple[_Mark, ...]:
    return (*(each for each in marks if each.key), new)


def _current_thread() -> int:
    """A procedure counts as the thread that waits for it."""
    return this_thread.caller or threading.get_ident()


def _current_task() -> asyncio.Task[Any] | None:
    loop = asyncio._get_running_loop()
    return None if loop is None else asyncio.current_task(loop)


def _is_cell(task: asyncio.Task[Any]) -> bool:
    """Return whether a task runs the top-level code of a notebook or an interactive interpreter."""
    if (frame := getattr(task.get_coro(), "cr_frame", None)) is None:
        return False
    package = frame.f_globals.get("__name__", "").partition(".")[0]
    return frame.f_code.co_name == "<module>" or package in _KERNELS
