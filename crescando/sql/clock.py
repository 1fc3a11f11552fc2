"""The time, the zone and the search path that a statement sees while it is planned and started."""

from collections.abc import Callable
from contextvars import ContextVar
from functools import partial
from time import time
from typing import Any, NamedTuple

from crescando.common.dates import dt
from crescando.sql.constant import AssumedUtc
from crescando.sql.search_path import SearchPath


class Clock(NamedTuple):
    """The start of the transaction, or 0 for the actual time, and the session's `postgres.zones` setting.

    Translations, and so their plans, are cached per zone and path.
    """

    start_s: float = 0.0
    zone: str = ""
    statement_s: float = 0.0
    path: SearchPath = SearchPath()

    def started(self) -> Clock:
        """Return the clock of a statement that starts now. Outside a transaction, it fixes both times."""
        now_s = time()
        return tuple.__new__(Clock, (self.start_s or now_s, self.zone, now_s, self.path))  # Saves a call.

    def run[T](self, function: Callable[..., T], *arguments: Any) -> T:
        """Call a function with this clock."""
        outer = CLOCK.get()
        try:
            CLOCK.set(self)  # Before the block, a `KeyboardInterrupt` would leave it set.
            return function(*arguments)
        finally:
            CLOCK.set(outer)


ACTUAL = Clock()
CLOCK = ContextVar("clock", default=ACTUAL)

LATER_CLOCKS = ("statement_timestamp", "clock_timestamp")
"""The functions that advance within a transaction. In a default, both return the start of the statement.

A write can evaluate a default several times, as for a check or a generated column, and needs one value.
"""


def carried[T](function: Callable[[], T]) -> Callable[[], T]:
    """Make a function keep the current clock when it runs later, or in another thread."""
    return partial(CLOCK.get().run, function)


def statement_start() -> dt.datetime:
    """Return the value of ``statement_timestamp()``."""
    return dt.datetime.fromtimestamp(CLOCK.get().statement_s or time(), dt.UTC)


def current_time() -> dt.datetime:
    """Return the value of ``now()``."""
    return AssumedUtc.fromtimestamp(CLOCK.get().start_s or time(), dt.UTC)
