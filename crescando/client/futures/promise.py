"""A lightweight future that one thread completes, once, and others observe through callbacks.

A `Promise` costs a twentieth of a `concurrent.futures.Future` because it has no lock or condition variable of
its own. One global lock guards all callbacks, and the first callback needs no list. To block on a promise,
use `waiting.block`.

Storing a result (`fulfil`, `fail`) is separate from running the callbacks (`notify`), so that a batch of
results can be stored before any waiter wakes.
"""

import os
import threading
from collections.abc import Callable
from typing import Any, Protocol

import msgspec

from crescando.common.threads import Future, new_mutex
from crescando.compute.guard import GUARD, unguarded


class Waitable(Protocol):
    """A `Promise` or a `concurrent.futures.Future`."""

    def done(self) -> bool:
        """Return whether it has a result or an error."""
        ...

    def add_done_callback(self, fn: Callable[[Any], object], /) -> None:
        """Call ``fn(self)`` on completion, in any thread; immediately if it is already done."""
        ...


def fork_safe_lock() -> threading.RLock:
    """Return a lock that is released in a forked child, which may open a store of its own."""
    lock = new_mutex()
    if hasattr(os, "register_at_fork"):
        os.register_at_fork(after_in_child=lock._at_fork_reinit)  # type: ignore[attr-defined]
    return lock


CALLBACK_LOCK = fork_safe_lock()
"""Guards the callbacks of all promises; never held while one runs."""


class Promise[T](msgspec.Struct, gc=False, eq=False, kw_only=True):
    """A value or error that becomes available once."""

    # Not tracked by the GC, which would repeatedly traverse all operations in flight. The only reference
    # cycle is through a callback, and `notify` removes it.
    _is_done: bool = False
    _error: Exception | None = None
    _value: Any = None
    _first: Callable[[Any], object] | None = None
    """The next callback to run; never None while `_more` has entries."""
    _more: list[Callable[[Any], object]] | None = None

    def done(self) -> bool:
        """Return whether it has a value or an error."""
        return self._is_done

    def result(self) -> T:
        """Return the value or raise the error. The promise must be done."""
        assert self._is_done
        if self._error is not None:
            raise self._error
        value: T = self._value
        return value

    def exception(self) -> Exception | None:
        """Return the error, or None. The promise must be done."""
        assert self._is_done
        return self._error

    def add_done_callback(self, fn: Callable[[Any], object], /) -> None:
        """Call ``fn(self)`` on completion; immediately if the promise is already done."""
        with CALLBACK_LOCK:
            if self._first is None:
                self._first = fn
            elif self._more is None:
                self._more = [fn]
            else:
                self._more.append(fn)
        # The other callbacks are left to the completing thread, because this one may be interrupted.
        if self._is_done and self._remove(fn):
            unguarded(fn, self)

    def _remove(self, fn: Callable[[Any], object]) -> bool:
        """Remove a callback; return False if `notify` has already taken it."""
        with CALLBACK_LOCK:
            callbacks = [] if self._first is None else [self._first, *(self._more or ())]
            if fn not in callbacks:
                return False
            callbacks.remove(fn)
            self._first, self._more = callbacks[0] if callbacks else None, callbacks[1:] or None
            return True

    def fulfil(self, value: T) -> None:
        """Store the value without running the callbacks."""
        self._value = value
        self._is_done = True

    def fail(self, error: Exception) -> None:
        """Store an error without running the callbacks."""
        self._error = error
        self._is_done = True

    def notify(self) -> None:
        """Run and remove the callbacks, in the order in which they were added."""
        while self._first is not None:
            with CALLBACK_LOCK:
                callback = self._first
                self._first = self._more.pop(0) if self._more else None
            if callback is not None and GUARD.get() is None:
                callback(self)
            elif callback is not None:
                unguarded(callback, self)  # It may do the work of another statement.

    def set_result(self, value: T) -> None:
        """Store the value and run the callbacks."""
        self.fulfil(value)
        self.notify()

    def set_exception(self, error: Exception) -> None:
        """Store an error and run the callbacks."""
        self.fail(error)
        self.notify()


def resolve(future: Future[Any], value: Any) -> None:
    """Set a future's result, unless it is done."""
    if not future.done():
        future.set_result(value)


def fail(future: Future[Any] | Promise[Any], error: Exception) -> None:
    """Set the error of a future or promise, unless it is done."""
    if not future.done():
        future.set_exception(error)


def then[T, V](future: Future[T], transform: Callable[[T], V]) -> Future[V]:
    """Return a future of ``transform(future.result())``, or of that future's error."""
    done: Future[V] = Future()

    def on_done(future: Future[T]) -> None:
        error = future.exception()
        if error is not None:
            done.set_exception(error)
        else:
            done.set_result(transform(future.result()))

    future.add_done_callback(on_done)
    return done
