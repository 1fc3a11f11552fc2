"""Keep the application's code from waiting for the call into the store that it has interrupted.

Python runs a signal handler or a finalizer on top of other code, which cannot release its locks or finish its
work before that returns. The entry points of the store detect this from the stack and from the state of the
garbage collector, so the interrupted code needs no bookkeeping.
"""

import _thread
import inspect
import os
import signal
import sys
import threading
from collections.abc import Callable, Iterator
from contextlib import suppress
from functools import wraps
from threading import get_ident
from types import FrameType

from crescando.common.threads import (
    CANNOT_WAIT,
    Future,
    cannot_wait,
    collector_event,
    holds_mutex,
    is_collecting,
    is_own_thread,
    this_thread,
)
from crescando.errors import RefusedError

ENDING_S = 1.0
"""How long a handler waits for a method that `ends_work`."""

_PACKAGE = os.path.dirname(os.path.dirname(sys._getframe().f_code.co_filename)) + os.sep

_WAIT = "crescando.client.futures.waiting", "block"

_HOLD_NOTHING = (
    "crescando.cluster.administration.events",
    "crescando.client.execution.handles",
    "crescando.client.feeds.feed",
    "crescando.client.futures.waiting",
    "crescando.client.prepared",
    "crescando.client.table",
    "crescando.dbapi.connection",
    "crescando.query.cut.",
    "crescando.query.execute.",
    "crescando.query.executor",
    "crescando.query.postgres.executor",
    "crescando.query.runner.",
    "crescando.cluster.session.",
)
"""The modules that hold no mutex and no table lock while they are in `_WAIT`."""

_main_thread = threading.main_thread().ident


def refuse_reentry() -> None:
    """Raise `RefusedError` in a handler or finalizer whose interrupted call may hold what another needs."""
    if collector_event.args[0] == "start" and is_collecting() and holds_mutex():
        raise RefusedError(
            "a finalizer cannot use the store, because the garbage collector has interrupted another call "
            "into the store; have the finalizer pass the work to another thread",
            sqlstate="55006",
        )
    if get_ident() == _main_thread and _is_nested() and not all(map(_holds_nothing, _interrupted_frames())):
        raise RefusedError(
            "a signal handler cannot use the store, because it has interrupted another call into the store; "
            "have the handler set a flag, and use the store after it has returned",
            sqlstate="55006",
        )


def refuse_blocking() -> None:
    """Raise `RefusedError` before a blocking call has had any effect, if its thread cannot wait."""
    if cannot_wait():
        raise RefusedError(CANNOT_WAIT, sqlstate="55006")


def has_interrupted(thread: int) -> bool:
    """Return whether the running call comes from a signal handler that has interrupted a thread."""
    if not thread == _main_thread == (this_thread.caller or get_ident()):
        return False
    return any(_interrupted_frames(sys._current_frames()[thread]))


def ends_work[**P](method: Callable[P, None]) -> Callable[P, None]:
    """Let a handler or finalizer call a method such as ``close`` or ``cancel``, whatever it has interrupted.

    If that is a call into the store, another thread runs the method, and may finish it later.
    """

    @wraps(method)
    def call(*args: P.args, **kwargs: P.kwargs) -> None:
        if collector_event.args[0] == "start" and is_collecting() and (holds_mutex() or is_own_thread()):
            start_apart(lambda: method(*args, **kwargs))
        elif get_ident() == _main_thread and _is_nested() and any(map(_own_frames, _interrupted_frames())):
            _call_in_thread(lambda: method(*args, **kwargs))
        else:
            method(*args, **kwargs)

    return call


def start_apart(function: Callable[[], object]) -> None:
    """Call a function in a new thread, and return at once."""
    # `Thread.start` would wait for a lock that the interrupted code may hold.
    thread = threading.Thread(target=function, name="crescando-ending", daemon=False)
    _thread.start_new_thread(thread.start, ())


def _call_in_thread(function: Callable[[], None]) -> None:
    outcome: Future[None] = Future()

    def run() -> None:
        try:
            function()
        except Exception as error:  # noqa: BLE001  # The handler receives it.
            outcome.set_exception(error)
        else:
            outcome.set_result(None)

    threading.Thread(target=run, name="crescando-signal").start()
    with suppress(TimeoutError):
        outcome.result(ENDING_S)


def _is_nested() -> bool:
    """Return whether the code that has called the store runs within another call into it.

    Every statement of the main thread pays for this test, so it only compares file names.
    """
    frame: FrameType | None = sys._getframe(2)
    while frame is not None and _PACKAGE in frame.f_code.co_filename:
        frame = frame.f_back
    while frame is not None and _PACKAGE not in frame.f_code.co_filename:
        frame = frame.f_back
    return frame is not None


def _interrupted_frames(top: FrameType | None = None) -> Iterator[FrameType]:
    """Yield the frame that each running signal handler has interrupted."""
    frame = top or sys._getframe(1)
    while (below := frame.f_back) is not None:
        if _PACKAGE not in frame.f_code.co_filename and _is_handler(frame):
            yield below
        frame = below


def _is_handler(frame: FrameType) -> bool:
    """Distinguish a handler from other callbacks: it receives the frame below it as an argument."""
    code = frame.f_code
    has_varargs = bool(code.co_flags & inspect.CO_VARARGS)
    if code.co_argcount < 2 and not has_varargs:
        return False
    variables = frame.f_locals
    names = code.co_varnames[: code.co_argcount + code.co_kwonlyargcount + has_varargs]
    if not all(name in variables for name in names):  # A handler may delete its unused arguments.
        return _is_installed(code)
    arguments = [variables[name] for name in names]
    if has_varargs and type(arguments[-1]) is tuple:
        arguments += arguments.pop()[-1:]
    return any(each is frame.f_back for each in arguments)


def _is_installed(code: object) -> bool:
    handlers = map(signal.getsignal, range(1, signal.NSIG))
    return any(getattr(each, "__code__", None) is code for each in handlers)


def _own_frames(frame: FrameType | None) -> list[FrameType]:
    """Return the frames of this package, from one frame down."""
    frames = []
    while frame is not None:
        if _PACKAGE in frame.f_code.co_filename:
            frames.append(frame)
        frame = frame.f_back
    return frames


def _holds_nothing(interrupted: FrameType) -> bool:
    """Return whether interrupted code is outside the store, or only waits there for a result."""
    frames = _own_frames(interrupted)
    if not frames:
        return True
    is_waiting = (interrupted.f_globals.get("__name__"), interrupted.f_code.co_name) == _WAIT
    return is_waiting and all(each.f_globals.get("__name__", "").startswith(_HOLD_NOTHING) for each in frames)


def _adopt_thread() -> None:
    global _main_thread
    _main_thread = get_ident()


if hasattr(os, "register_at_fork"):
    os.register_at_fork(after_in_child=_adopt_thread)
