"""Lets DuckDB call the Python body of a `Routine` for the statement that contains it.

DuckDB's functions belong to the instance, which all queries share. So there is one for all routines, and its
first argument identifies the call.
"""

from collections.abc import Callable, Sequence
from dataclasses import dataclass
from typing import Any
from weakref import WeakValueDictionary

from crescando.errors import CrescandoError

NAMES = {False: "routine", True: "volatile routine"}
"""The names of `dispatch` in DuckDB, by whether the routine is volatile."""

_calls: WeakValueDictionary[int, RoutineCall] = WeakValueDictionary()


@dataclass
class RoutineCall:
    """A body with its session. DuckDB can call it by its `id` for as long as the program holds it."""

    body: Callable[[Any, Sequence[str | None]], Any]
    session: object
    failure: CrescandoError | None = None
    """Its latest error, of which DuckDB keeps only the message."""

    def __post_init__(self) -> None:
        _calls[id(self)] = self


def dispatch(key: int, arguments: list[str | None]) -> str | None:
    """Evaluate a call for one row."""
    call = _calls[key]
    try:
        result = call.body(call.session, arguments)
    except CrescandoError as error:
        call.failure = error
        raise RuntimeError(f"routine {key} failed") from None
    return None if result is None else str(result)
