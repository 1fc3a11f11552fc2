"""Prepared statements, portals, results and their limits."""

from collections.abc import Awaitable, Callable, Mapping, Sequence
from time import time
from typing import Any, Protocol

import msgspec

import crescando
from crescando.sql.clock import CLOCK
from crescando.sql.postgres.statements import Translated
from crescando_postgres.errors import PgError
from crescando_postgres.follow.progress.gate import sources_read
from crescando_postgres.messages import Bind
from crescando_postgres.session.commands import Command, Fetch
from crescando_postgres.session.pages import Pages, forward_only
from crescando_postgres.types import ResultField

STATEMENTS_MAX, STATEMENT_BYTES_MAX = 10_000, 16 << 20
"""Limits of the named prepared statements of one session."""

PORTALS_MAX, PORTAL_BYTES_MAX = 256, 16 << 20
"""Limits of the named portals and cursors of one session; the size counts statements and parameters."""

Schemas = Mapping[str, crescando.TableSchema]
Fields = tuple[ResultField, ...]
Rows = crescando.Answer | Sequence[Sequence[Any]]


class _NoFields(tuple[ResultField, ...]):
    """The fields of ``SELECT FROM t``. They are true, since false ones mean a statement without rows."""

    __slots__ = ()

    def __bool__(self) -> bool:
        return True


class Plan:
    """A statement translated for one version of the schemas, one zone and one search path.

    Sessions share prepared plans. The client relies on the types of a plan that `is_prepared`.
    """

    __slots__ = (
        "command",
        "fields",
        "is_prepared",
        "parameter_oids",
        "path",
        "schemas",
        "sources",
        "text",
        "translated",
        "zone",
    )

    def __init__(self, text: str, schemas: Schemas, translated: Translated, command: Command | None) -> None:
        self.text, self.schemas, self.translated, self.command = text, schemas, translated, command
        self.parameter_oids, self.fields = translated.parameter_oids, translated.outputs
        if translated.kind == "query" and not self.fields:
            self.fields = _NoFields()
        self.is_prepared, (_, self.zone, _, self.path) = False, CLOCK.get()
        self.sources = sources_read(schemas, translated.used.values())

    @property
    def size(self) -> int:
        return len(self.text)


Replan = Callable[[], Awaitable[tuple[Plan, tuple[Any, ...]]]]
"""Plans a statement again and decodes its parameters again, with whatever types they now have."""


class Result(msgspec.Struct):
    """The outcome of a statement. `tag` gets the number of rows sent if `is_counted`.

    `indexes` selects the rows, in ascending or descending order. A large result has `pages` instead of
    `rows`, and its indexes may extend beyond their end. It is sent in steps, which `spent_s` and `n_sent`
    add up until the statistics have recorded it.
    """

    tag: str
    fields: Fields = ()
    rows: Rows = ()
    indexes: range = range(0)
    is_counted: bool = False
    is_binary: bool = False
    n_affected: int = 0
    pages: Pages | None = None
    spent_s: float = 0.0
    n_sent: int = 0
    is_recorded: bool = False


async def complete(result: Result) -> Result:
    """Return a result with all of its rows instead of pages."""
    if result.pages is None:
        return result
    rows, indexes = await result.pages.gathered(result.indexes)
    return msgspec.structs.replace(result, rows=rows, indexes=indexes, pages=None)


def cannot_run(name: str) -> PgError:
    """Return the error of a portal that has completed or failed."""
    return PgError("55000", f'portal "{name:.100}" cannot be run')


class Portal(msgspec.Struct, eq=False):
    """A statement with its parameters and, once it has run, its result. A cursor is a portal too.

    As in PostgreSQL, `position` is the number of the current row: 0 before the first, and one more than the
    number of rows after the last. A holdable cursor is held once its transaction has committed.
    """

    plan: Plan
    parameters: tuple[Any, ...]
    formats: tuple[int, ...]
    size: int
    n_savepoints: int
    """The value of `Transaction.n_savepoints` when the portal was opened."""
    result: Result | None = None
    source: tuple[tuple[int, ...], Bind] | None = None
    """The declared types and the Bind message, while the client has seen no type that was inferred."""
    position: int = 0
    is_holdable: bool = False
    is_held: bool = False
    can_scroll: bool = False

    def move(self, fetch: Fetch) -> range:
        """Move as FETCH does, and return the indexes of the rows that it returns."""
        assert self.result is not None
        indexes, count = (self.result.pages or self.result).indexes, fetch.count
        n = len(indexes)
        old = min(self.position, n + 1)  # The previous move may not have known the end.
        new = old + count if fetch.direction != "absolute" else count if count >= 0 else n + 1 + count
        if not self.can_scroll and (count < 0 or new < old or 0 < new == old):
            raise forward_only()
        self.position = new = min(max(new, 0), n + 1)
        if fetch.direction != "forward" or not count:
            return indexes[max(new - 1, 0) : new]
        return indexes[old:new] if count > 0 else indexes[max(new - 1, 0) : max(old - 1, 0)][::-1]


class _Sized(Protocol):
    @property
    def size(self) -> int: ...


class Registry[T: _Sized]:
    """The statements or portals of a session, by name. The unnamed one is exempt from the limits."""

    def __init__(self, noun: str, missing: str, duplicate: str, count_max: int, size_max: int) -> None:
        self._noun, self._missing, self._duplicate = noun, missing, duplicate
        self._count_max, self._size_max, self._size = count_max, size_max, 0
        self.items: dict[str, T] = {}
        self.origins: dict[str, tuple[float, str]] = {}
        """When each named item was created, and by which SQL command, if by any."""

    def get(self, name: str) -> T:
        try:
            return self.items[name]
        except KeyError:
            raise PgError(self._missing, f'{self._noun} "{name:.100}" does not exist') from None

    def add(self, name: str, item: T, command: str = "") -> None:
        if name:
            if name in self.items:
                raise PgError(self._duplicate, f'{self._noun} "{name:.100}" already exists')
            size = self._size + len(name) + max(item.size, len(command))
            if len(self.items) - ("" in self.items) >= self._count_max or size > self._size_max:
                limit = f"{self._count_max:,} {self._noun}s of {self._size_max >> 20} MiB in total"
                raise PgError("54000", f"a session can have at most {limit}", hint="Close unused ones.")
            self._size, self.origins[name] = size, (time(), command)
        self.items[name] = item

    def discard(self, name: str) -> None:
        if (item := self.items.pop(name, None)) is not None and name:
            self._size -= len(name) + max(item.size, len(self.origins.pop(name)[1]))

    def discard_named(self) -> None:
        for name in filter(None, list(self.items)):
            self.discard(name)


def statement_registry() -> Registry[Plan]:
    return Registry("prepared statement", "26000", "42P05", STATEMENTS_MAX, STATEMENT_BYTES_MAX)


def portal_registry() -> Registry[Portal]:
    return Registry("portal", "34000", "42P03", PORTALS_MAX, PORTAL_BYTES_MAX)
