"""The functions and relations that only a query in DuckDB can use, and that never reach the log.

A ``routine`` node has a `Routine` as its value, and its arguments as ``expressions``. A ``relation`` node,
which takes the place of a table's name, has a `TableSchema` with an id below -1. In either, ``session`` is
the placeholder of a `SystemSession`. A relation can instead have its columns, by name, as ``rows``.
No grammar has a syntax for them; a binder creates them.
"""

from abc import ABC, abstractmethod
from collections.abc import Callable, Mapping, Sequence
from typing import Any, NamedTuple

from crescando.schema import DataType, TableSchema


class SystemSession(ABC):
    """The value of a parameter through which one execution of a statement reads a server's state."""

    @property
    def is_urgent(self) -> bool:
        """Whether the statement observes or stops others, and so must run during an overload or an outage."""
        return False

    @abstractmethod
    def columns(
        self, relation: TableSchema, names: Sequence[str], equal: Mapping[str, int | str]
    ) -> list[list[Any]]:
        """Return the Python values of columns. Rows that lack the values in `equal` may be omitted."""

    @abstractmethod
    def oid_of(self, name: str, kind: str) -> int:
        """Convert a name or a number to a value of an OID alias type, such as ``regclass``."""

    @abstractmethod
    def name_of(self, oid: int, kind: str) -> str:
        """Return how a value of an OID alias type is printed."""


def is_urgent(params: object, tables: Mapping[str, object] | None) -> bool:
    """Return whether a statement has an urgent `SystemSession` and uses no stored table."""
    if type(params) is not dict or tables is None or any(tables.values()):
        return False
    return any(isinstance(each, SystemSession) and each.is_urgent for each in params.values())


class Routine(NamedTuple):
    """A function. Its result is cast to `result`.

    `body` is a template in DuckDB's SQL, with ``{}`` for the next argument and ``{all}`` for all. Or it is a
    Python function, which receives the session or None, and the arguments as strings; it returns None or a
    value whose `str` DuckDB can cast, and may raise `CrescandoError`. A volatile one is called for each row.
    A destructive one is refused where it could be called for rows that the query then discards.
    """

    name: str
    result: DataType
    body: str | Callable[[Any, Sequence[str | None]], Any]
    is_volatile: bool = False
    is_destructive: bool = False
