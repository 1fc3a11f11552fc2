"""Describe the row locks of a large write, which are too many to list.

A *claim* is a test on lock names. For example, ``DELETE FROM t WHERE kind = 1`` claims the rows that match
its predicate, and a staged update claims the 64-bit hashes of its primary keys. The few locks of other
transactions are tested against the claims; see `implicit`.
"""

from collections.abc import Callable, Iterable, Iterator, Sequence
from dataclasses import dataclass, replace
from functools import cached_property
from itertools import groupby
from operator import itemgetter
from typing import Any

import numpy as np
from msgspec import structs

from crescando.catalog.constraints import Key, Unique
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import physical_rows
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.key_changes import HashBag, Hashes, positions_in
from crescando.client.integrity.keys import with_nulls
from crescando.client.locks.statements.fences import fenced_rows, predicate_of
from crescando.client.transactions.atomic.infallible import conjuncts
from crescando.client.transactions.buffer.layout import (
    Name,
    Predicate,
    TableLayout,
    Values,
    conjunction,
    layout_of,
    projector,
    shifted,
)
from crescando.client.transactions.buffer.lookups import Found
from crescando.client.transactions.buffer.reads import ReadSet, check_shape, digest_of
from crescando.client.transactions.commit.passage import on_fork
from crescando.client.transactions.sender import Sender
from crescando.compute.expressions.row_hash import WORD, hash_each
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.row_keys import identifying_key, with_row_key
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength

RowTest = Callable[[Values], bool]

FETCHED_MAX = 256
"""Storage tests the rows of more names, so that the client fetches only those that may be claimed."""


class NamedRows:
    """Lock names on one key of a table, whose rows it reads on demand.

    The *current* rows are those of the claimant's `fork`, if it has one. A result can have further rows.
    """

    def __init__(self, session: Dispatcher, layout: TableLayout, fork: int | None, names: list[Name]) -> None:
        self._session, self._layout, self._fork = session, layout, fork
        self.names, self.ids = names, names[0][1]
        self._key = _key_of(layout, self.ids)
        self.are_rows = not isinstance(self._key, Unique) and set(self._key) == set(layout.identity)
        """Whether the names are those of rows, and not of other unique values."""
        self.are_many = len(names) > FETCHED_MAX
        self._current: dict[TableLayout, Found] = {}

    @classmethod
    def by_key(
        cls, session: Dispatcher, layout: TableLayout, fork: int | None, names: Iterable[Name]
    ) -> Iterator[NamedRows]:
        """Group the names of a table."""
        for ids, group in groupby(sorted(dict.fromkeys(names), key=itemgetter(1)), itemgetter(1)):
            if ids:
                yield cls(session, layout, fork, list(group))

    def stored_and_current(self) -> Steps[tuple[Found, Found]]:
        """Return the rows of the table and the current ones, at one log position."""
        stored, self._current[self._layout] = yield from self._read(self._layout, [None, self._fork])
        return stored, self._current[self._layout]

    def current(self, layout: TableLayout | None = None) -> Steps[Found]:
        """Return the current rows by the values in their names. They have the columns of a `layout`."""
        layout = layout or self._layout
        if layout not in self._current:
            (self._current[layout],) = yield from self._read(layout, [self._fork])
        return self._current[layout]

    def current_within(self, layout: TableLayout, write: Request) -> Steps[Found]:
        """Like `current`, but it may omit the rows that an update or delete does not match."""
        if not self.are_many or layout in self._current or (rows := fenced_rows(write)) is None:
            return (yield from self.current(layout))
        (named, values), (where, parameters) = self._predicate, predicate_of(rows)
        assert where is not None
        both = conjunction([*conjuncts(named), *conjuncts(shifted(where, len(values)))])
        return (yield from self._read(layout, [self._fork], (both, (*values, *parameters))))[0]

    def may_differ(self) -> Steps[bool]:
        """Return False if storage shows that many rows are equal in the table and in the fork."""
        if not self.are_many:
            return True
        layout, (where, values) = self._layout, self._predicate
        read = layout.read(where, values)
        shape, parameters = (
            check_shape(read.shape, where, layout.refs, len(values)),
            (*values, self._sender.seed()),
        )
        check = structs.replace(read, shape=shape, parameters=parameters)
        stored, forked = map(digest_of, (yield from read_forks(self._sender, check, [None, self._fork])))
        return stored != forked

    @cached_property
    def _sender(self) -> Sender:
        return Sender(self._session)

    @cached_property
    def _predicate(self) -> Predicate:
        """Selects the named rows, and possibly others."""
        layout, values = self._layout, [name[2] for name in self.names]
        if self.are_rows and not layout.key_indices:
            return layout.among_rows(values, self._sender.seed())
        columns = [*zip(*values, strict=True)]
        if self.are_many and self.are_rows and (dense := dense_range(layout, columns)):
            return dense
        return layout.among(layout.parts_of(self._key), columns, self._sender.seed())

    def _read(
        self, returned: TableLayout, forks: Sequence[int | None], predicate: Predicate | None = None
    ) -> Steps[list[Found]]:
        project, results = projector(returned, returned.parts_of(self._key)), []
        for outcome in (
            yield from read_forks(self._sender, returned.read(*predicate or self._predicate), forks)
        ):
            results.append(found := Found())
            for row in physical_rows(outcome):
                found.setdefault(project(row), []).append(row)
        return results


def dense_range(layout: TableLayout, keys: Sequence[Sequence[Any]]) -> Predicate | None:
    """Return the range of some primary keys, given by column, if they fill most of it.

    Storage needs far less time for a range than for a long list.
    """
    key, values = layout.refs[layout.key_indices[0]], keys[0]
    if len(keys) > 1 or not key.type.is_integer:
        return None
    low, high = min(values), max(values)
    if high - low >= 2 * len(values):
        return None
    return layout.between(layout.key_indices[0], low, high)


def read_forks(sender: Sender, read: Request, forks: Sequence[int | None]) -> Steps[list[ReadOutcome]]:
    """Execute a read at one log position on some forks of its table, where None is the table."""
    assert read.schema is not None
    # Each fence is a new version, so the read is valid for all that have its columns.
    read = structs.replace(read, shape=structs.replace(read.shape, table=read.schema.shared_id, names=0))
    return ReadSet.run_unrecorded(sender, [read if x is None else on_fork(read, x) for x in forks])


def _key_of(layout: TableLayout, ids: Sequence[int]) -> Key:
    """The inverse of `TableLayout.lock_namer`."""
    schema = layout.schema
    if ids[0] >= 0:
        return tuple(schema.column_names[layout.indices[each]] for each in ids)
    computed = schema.enforced_beyond_key[-1 - ids[0]]
    assert isinstance(computed, Unique)
    return computed


@dataclass(frozen=True, slots=True, eq=False)
class ValueClaim:
    """The locks on the values of a key that have some ascending `hashes`.

    Attributes
    ----------
    ids : tuple of int
        The second part of the key's lock names.
    order : tuple of int
        For each hashed column, its index in a name. It is empty for a computed key.
    spares_existing : bool
        Whether it omits the values that a row has already, as an insert that leaves such a row unchanged.
    """

    table: TableSchema
    strength: LockStrength
    ids: tuple[int, ...]
    order: tuple[int, ...]
    hashes: Hashes
    seed: int
    spares_existing: bool = False

    @classmethod
    def of(
        cls,
        table: TableSchema,
        key: Key,
        strength: LockStrength,
        hashes: HashBag,
        seed: int,
        *,
        spares_existing: bool = False,
    ) -> ValueClaim:
        """Return the claim on values whose hashes `key_changes.hashes_of` has computed."""
        if isinstance(key, Unique):
            ids, order = [-1 - table.enforced_beyond_key.index(key)], []
        else:
            ids = sorted(hashed := [table.column(name).id for name in key])
            order = list(map(ids.index, hashed))
        return cls(table, strength, tuple(ids), tuple(order), hashes.ascending(), seed, spares_existing)

    def among(self, named: NamedRows) -> list[Name]:
        """Return the names that have its hashes."""
        if named.ids != self.ids or not len(self.hashes):
            return []
        values = [name[2] for name in named.names]
        hashed = [tuple([each[at] for at in self.order]) if self.order else each for each in values]
        is_claimed = are_among(self.hashes, self.seed, hashed)
        return [name for name, is_in in zip(named.names, is_claimed, strict=True) if is_in]

    def select(self, named: NamedRows) -> Steps[list[Name]]:
        """Return the names that it locks."""
        names = self.among(named)
        if names and self.spares_existing:
            existing = yield from named.current()
            return [name for name in names if name[2] not in existing]
        return names

    def after_statement(self, *, is_serializable: bool) -> ValueClaim | None:
        """Return what a transaction keeps of it. New values need no claim, since they differ in the fork."""
        if not self.spares_existing:
            return self
        return replace(self, spares_existing=False) if is_serializable else None


@dataclass(frozen=True, slots=True, eq=False)
class RowClaim:
    """The locks on the rows that pass a test, which receives the columns of a `layout`.

    Attributes
    ----------
    is_unchanged : callable or None
        For a write by predicate, selects the matching rows that it leaves equal.
    is_narrowed : bool
        Whether it covers only those, because the others now differ in the fork.
    write : Request or None
        The write by predicate.
    hashed : tuple or None
        For a claim by hashes, the positions of the columns, their seed, and the ascending hashes.
    """

    table: TableSchema
    strength: LockStrength
    layout: TableLayout
    matches: RowTest
    is_unchanged: RowTest | None = None
    is_narrowed: bool = False
    write: Request | None = None
    hashed: tuple[tuple[int, ...], int, Hashes] | None = None

    @classmethod
    def of_write(cls, session: Dispatcher, write: Request) -> RowClaim:
        """Return the claim of an update or delete that changes no key."""
        assert write.schema is not None
        layout, shape, values = layout_of(session, write.schema), write.shape, write.parameters
        test = None if shape.where is None else compile_term(shape.where, layout.indices, values)
        assigned = [
            (layout.indices[each.column], compile_term(each.term, layout.indices, values))
            for each in shape.assignments
        ]

        def matches(row: Values) -> bool:
            return test is None or test(row) is True

        def is_unchanged(row: Values) -> bool:
            return bool(assigned) and all(row[at] == term(row) for at, term in assigned)

        strength = LockStrength.NO_KEY_UPDATE if assigned else LockStrength.UPDATE
        return cls(write.schema, strength, layout, matches, is_unchanged, write=write)

    @classmethod
    def of_hashes(
        cls, table: TableSchema, columns: Sequence[str], strength: LockStrength, hashes: HashBag, seed: int
    ) -> RowClaim:
        """Return the claim on the rows whose `columns`, which may be the row key, have some hashes."""
        layout = TableLayout(table if set(columns) <= set(table.column_names) else with_row_key(table))
        indices, ascending = layout.indices_of(columns), hashes.ascending()
        project = projector(layout, indices)

        def matches(row: Values) -> bool:
            return are_among(ascending, seed, [project(row)])[0]

        return cls(table, strength, layout, matches, hashed=(indices, seed, ascending))

    def select(self, named: NamedRows) -> Steps[list[Name]]:
        """Return the names that it locks."""
        if not named.are_rows:
            return []
        layout, write = self.layout, self.write
        found = yield from named.current(layout) if write is None else named.current_within(layout, write)
        if not found:
            return []
        return [name for name in named.names if any(map(self._covers, found.get(name[2], ())))]

    def _covers(self, row: Values) -> bool:
        if not self.matches(row):
            return False
        return not self.is_narrowed or self.is_unchanged is None or self.is_unchanged(row)

    def after_statement(self, *, is_serializable: bool) -> RowClaim:
        """Return what a transaction keeps of it."""
        return replace(self, is_narrowed=True)


Claim = ValueClaim | RowClaim


def claim_on_rows(table: TableSchema, strength: LockStrength, hashes: HashBag, seed: int) -> Claim:
    """Return the claim on the rows whose `identifying_key` has some hashes."""
    if table.declared_key:
        return ValueClaim.of(table, table.declared_key, strength, hashes, seed)
    return RowClaim.of_hashes(table, identifying_key(with_row_key(table)), strength, hashes, seed)


def are_among(ascending: Hashes, seed: int, rows: Sequence[Values]) -> list[bool]:
    """Return for each row whether it has one of some hashes."""
    hashes = [each & WORD for each in hash_each(seed, list(map(with_nulls, rows)))]
    found: list[bool] = (positions_in(ascending, np.array(hashes, np.uint64)) >= 0).tolist()
    return found
