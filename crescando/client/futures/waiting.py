"""Wait for promises with a timeout, either by blocking or on an event loop.

The logic of a request is written once, as a generator that yields promises (`Steps`). `wait` drives it by
blocking and `wait_async` by awaiting. A timeout does not cancel the operation.
"""

from collections.abc import Callable, Generator, Iterable, Sequence
from threading import TIMEOUT_MAX, Lock
from typing import Any, TypeVar

from crescando.client.futures import procedures
from crescando.client.futures.eventloop import current_waits
from crescando.client.futures.promise import Promise, Waitable
from crescando.common.clock import time
from crescando.common.signals import refuse_reentry
from crescando.common.threads import Future, refuse_wait
from crescando.errors import DeadlineError, StatementError

T = TypeVar("T")

Steps = Generator[Waitable, None, T]
"""A generator that yields each promise it needs, is resumed when that is done, and returns the result."""

TIMEOUT_S_MAX = min(1e8, TIMEOUT_MAX / 2)
"""The longest timeout, which stands for none: three years, unless the platform cannot wait that long."""

OUTAGE_S = 30.0
"""How long a call without a timeout waits for a cluster that does not respond."""

WAIT_S_MIN = 0.001
"""Less time than this after a wait is the timer's rounding."""


class DefaultTimeout(float):
    """The timeout of a call that was given none. It expires only when the store is silent for `OUTAGE_S`.

    As a number, it is `TIMEOUT_S_MAX`. A timeout that the user passes is a plain number, and always runs.

    Attributes
    ----------
    silent_s : callable or None
        Returns for how long the store has not responded. An embedded store has none, and is never silent.
    since_s : float or None
        When the call began, if this is the rest of its timeout. An earlier silence does not count.
    """

    __slots__ = ("silent_s", "since_s")

    silent_s: Callable[[], float] | None
    since_s: float | None

    @staticmethod
    def of(silent_s: Callable[[], float] | None, since_s: float | None = None) -> DefaultTimeout:
        """Return the default timeout for a store."""
        timeout = DefaultTimeout(TIMEOUT_S_MAX)
        timeout.silent_s, timeout.since_s = silent_s, since_s
        return timeout

    def __repr__(self) -> str:
        return "<no deadline>"


TIMEOUT_S_DEFAULT: float = DefaultTimeout.of(None)
"""The default argument. A remote session replaces it with one that watches its cluster."""


def outage_limit_s(timeout_s: float) -> float:
    """Return how long a call with this timeout waits for a cluster that is unavailable."""
    return OUTAGE_S if type(timeout_s) is DefaultTimeout else timeout_s


def first_wait_s(timeout_s: float) -> float:
    """Return the first `Deadline.wait_s` of a timeout. It is exact, so equal timeouts share a timer."""
    if type(timeout_s) is not DefaultTimeout or timeout_s.silent_s is None:
        return timeout_s
    return OUTAGE_S if timeout_s.since_s is None else Deadline(timeout_s).wait_s()


def within(timeout_s: float) -> str:
    """Return the words after "did not complete" in the error for an expired timeout."""
    if type(timeout_s) is DefaultTimeout:
        return f"after {OUTAGE_S:g} s without a response from the cluster"
    return f"within {timeout_s:g} s"


class Deadline:
    """The end of a timeout that starts now."""

    __slots__ = ("_default", "_end_s")

    def __init__(self, timeout_s: float) -> None:
        self._default: DefaultTimeout | None = None
        if type(timeout_s) is not DefaultTimeout:
            self._end_s = time.monotonic() + timeout_s
        elif timeout_s.silent_s is None or timeout_s.since_s is not None:
            self._default = timeout_s
        else:
            self._default = DefaultTimeout.of(timeout_s.silent_s, time.monotonic())

    def left_s(self) -> float:
        """Return the rest of the timeout, which is of the same kind, or 0."""
        default = self._default
        if default is None:
            left_s = self._end_s - time.monotonic()
            return left_s if left_s > 0.0 else 0.0
        return default if default.silent_s is None or self.wait_s() else 0.0

    def wait_s(self) -> float:
        """Return the time until the deadline, or 0. A response from the store postpones a default one."""
        default = self._default
        if default is None or default.silent_s is None or default.since_s is None:
            return self.left_s()
        left_s = OUTAGE_S - min(time.monotonic() - default.since_s, default.silent_s())
        return left_s if left_s > WAIT_S_MIN else 0.0

    def extension_s(self) -> float:
        """After a wait of `wait_s`, return how long the next one is, or 0 if the deadline has passed."""
        return 0.0 if self._default is None else self.wait_s()

    def block(self, promise: Waitable) -> bool:
        """Block until a promise is done; return False if the deadline passes first."""
        wait_s = self.wait_s()
        while not (block(promise, wait_s) or promise.done()):
            if not (wait_s := self.extension_s()):
                return False
        return True


def checked_timeout(timeout_s: float | None, default_s: float) -> float:
    """Return the timeout, or `default_s` for None; raise `StatementError` if it is out of range."""
    seconds = default_s if timeout_s is None else timeout_s
    try:
        is_valid = 0 <= seconds <= TIMEOUT_S_MAX
    except TypeError:
        is_valid = False
    if not is_valid:
        raise StatementError(f"timeout_s must be between 0 and {TIMEOUT_S_MAX:.0f}, not {seconds!r}")
    return seconds


def result_steps[T](future: Future[T] | Promise[T]) -> Steps[T]:
    """Wait for a request, and return its result."""
    yield future
    return future.result()


def completion_steps(*awaited: Waitable) -> Steps[None]:
    """Wait until some requests are done, whether or not they succeed."""
    yield from awaited


def together[T](concurrent: Sequence[Steps[T]]) -> Steps[list[T]]:
    """Run several steps so that their waits overlap, and return their results."""
    running, results, awaited = dict(enumerate(concurrent)), dict[int, T](), dict[int, Waitable]()
    try:
        while running:
            for at in [each for each in running if each not in awaited or awaited[each].done()]:
                try:
                    awaited[at] = next(running[at])
                except StopIteration as stop:
                    results[at] = stop.value
                    del running[at]
            if running:
                yield awaited[next(iter(running))]
    finally:
        for each in running.values():
            each.close()
    return [results[at] for at in range(len(concurrent))]


def wait[T](steps: Steps[T], timeout_s: float, *, what: str, flush: Callable[[], None] | None = None) -> T:
    """Block until the steps are done and return their result, or raise a `DeadlineError` that names `what`.

    `flush` is called before each wait. It sends what the steps have submitted, which would otherwise be
    deferred to the end of the event loop iteration that this call is blocking.
    """
    deadline: Deadline | None = None
    try:
        while True:
            promise = next(steps)
            if promise.done():
                continue
            if flush is not None:
                flush()
            deadline = deadline or Deadline(timeout_s)
            if not deadline.block(promise):
                raise timeout_error(what, timeout_s)
    except StopIteration as stop:
        result: T = stop.value
        return result


def block(promise: Waitable, timeout_s: float) -> bool:
    """Block until a promise is done; return False on timeout, which leaves a callback on the promise."""
    if not timeout_s:  # A poll registers no callback, so repeated polls accumulate none.
        return promise.done()
    refuse_reentry()
    if promise.done():
        return True
    refuse_wait()
    if (procedure := procedures.current.procedure) is not None:
        return procedure.block(promise, timeout_s)
    gate = Lock()
    gate.acquire()
    promise.add_done_callback(lambda _: gate.release())
    return gate.acquire(timeout=timeout_s)


def block_all(promises: Iterable[Waitable], timeout_s: float | None) -> bool:
    """Like `block` for several promises, with one timeout for all of them, or none."""
    deadline = Deadline(TIMEOUT_S_MAX if timeout_s is None else timeout_s)
    return all(x.done() or deadline.block(x) for x in promises)


def wait_async[T](steps: Steps[T], timeout_s: float, *, what: Callable[[], str]) -> Generator[Any, None, T]:
    """Like `wait`, for use with ``yield from`` in an ``__await__``. `what` is called only on timeout."""
    deadline: Deadline | None = None
    try:
        while True:
            promise = next(steps)
            if promise.done():
                continue
            waits = current_waits()
            if deadline is None:
                deadline, left_s = Deadline(timeout_s), first_wait_s(timeout_s)
            else:
                left_s = deadline.wait_s()
            while True:
                waiter = waits.begin(promise, left_s)
                try:
                    is_done = yield from waiter
                finally:
                    waits.end(waiter, left_s)
                if is_done or promise.done():
                    break
                if not (left_s := deadline.extension_s()):
                    raise timeout_error(what(), timeout_s)
    except StopIteration as stop:
        result: T = stop.value
        return result


class Awaited[T]:
    """Makes a generator such as `wait_async` awaitable, once."""

    __slots__ = ("_steps",)

    def __init__(self, steps: Generator[Any, None, T]) -> None:
        self._steps = steps

    def __await__(self) -> Generator[Any, None, T]:
        return self._steps


def timeout_error(what: str, timeout_s: float) -> DeadlineError:
    """Return the error for an expired timeout."""
    return DeadlineError(f"{what} did not complete {within(timeout_s)}; it may still take effect")
