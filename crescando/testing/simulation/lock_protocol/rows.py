"""The names of the simulated rows, and the storage that a large write reads in order to test its claims."""

import math
from collections.abc import Callable, Iterable, Iterator
from contextlib import ExitStack, contextmanager
from dataclasses import dataclass
from types import SimpleNamespace
from typing import Any, cast
from unittest.mock import patch

from crescando.client.futures.waiting import Steps
from crescando.client.integrity.keys import NULL
from crescando.client.locks import foreign, long_waits, questions, requester
from crescando.client.locks.statements.implicit import TableClaims
from crescando.client.locks.table import LockTable
from crescando.locking import delegate, records
from crescando.locking.modes import LockStrength
from crescando.locking.queues import ADVISORY, Name
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.testing.simulation.lock_protocol.cluster import TABLES
from crescando.testing.simulation.lock_protocol.model import GATE, Claim

ROWS = (0, 1, 2)

_KEYS = ((0, "a"), (NULL, None), (math.nan, 2.5))
"""The key of each row. MessagePack changes the type of `NULL`, and a decoded NaN equals no other."""

BALLAST = "ballast"
"""Begins the key of a name that stands for `LOCKS_PER_BALLAST` locks, which no other holder wants."""

LOCKS_PER_BALLAST = 2048

_LIMITS = (
    (delegate, "LISTED_MAX"),
    (records, "HOLDER_LOCKS_MAX"),
    (requester, "TOGETHER_MIN"),
    (foreign, "_PART_NAMES"),
)
"""The product's limits that count locks, which shrink by the same factor."""

SCHEMAS = {x: TableSchema(f"t{x}", (ColumnDef("k", DataType.INT64),), "k", ("k",), id=x) for x in TABLES}


def name_of(claim: Claim) -> Name:
    """Return the name of a row, of a gate or of an advisory key."""
    assert claim.row is not None
    if claim.row == GATE:
        return claim.table, (), ()
    if claim.table == ADVISORY:
        return ADVISORY, (), (claim.row,)
    return claim.table, (0, 1), _KEYS[claim.row]


class InjectedError(Exception):
    """A bug in the code that tests a claim or answers a question."""


class ModelSession:
    """The members of a `Dispatcher` that `LargeLocks` uses. `read` takes the time of a read, and can fail."""

    def __init__(
        self, locks: LockTable, spawn: Callable[[Steps[None]], None], read: Callable[[], Steps[None]]
    ) -> None:
        self.root = SimpleNamespace(unordered=SimpleNamespace(backend=SimpleNamespace(locks=locks)))
        self.statements: dict[object, object] = {}
        self.cache, self.read, self._spawn = self.statements.__setitem__, read, spawn

    def spawn(self, steps: Steps[None], _name: str) -> None:
        """See `Dispatcher.spawn`."""
        self._spawn(steps)


@dataclass(slots=True)
class _NamedRows:
    """Replaces `claims.NamedRows`. No fork differs from its table, so the claims alone decide."""

    session: ModelSession
    names: list[Name]

    def may_differ(self) -> Steps[bool]:
        yield from self.session.read()
        return False


@dataclass(frozen=True, slots=True)
class Predicate:
    """A `claims.Claim` on the rows with some `names`."""

    table: TableSchema
    strength: LockStrength
    names: list[Name]

    def select(self, named: _NamedRows) -> Steps[list[Name]]:
        """See `RowClaim.select`."""
        yield from named.session.read()
        return [each for each in named.names if each in self.names]

    def after_statement(self, **_: Any) -> Predicate:
        """See `RowClaim.after_statement`."""
        return self


def _named(claims: TableClaims, names: Iterable[Name]) -> list[_NamedRows]:
    rows = [each for each in dict.fromkeys(names) if each[1]]
    return [_NamedRows(cast("ModelSession", claims.session), rows)] if rows else []


@contextmanager
def simulated_rows() -> Iterator[None]:
    """Replace the reads of large writes, and reduce the limits so that a few names reach them."""
    with ExitStack() as patches:
        patches.enter_context(patch.object(TableClaims, "named", _named))
        for logger in (questions.logger, long_waits.logger):  # They would report the injected faults.
            patches.enter_context(patch.object(logger, "disabled", new=True))
        for module, name in _LIMITS:
            patches.enter_context(patch.object(module, name, getattr(module, name) // LOCKS_PER_BALLAST))
        yield
