"""Look up the stored rows that a load must be compared with.

Storage finds a short list of values by itself. Otherwise, a long table is read in pages.
"""

from collections.abc import Callable, Sequence
from contextlib import closing
from typing import NamedTuple

import numpy as np

from crescando.client.bulk.paging import pin_for_pages
from crescando.client.bulk.replace_steps import within
from crescando.client.bulk.replace_where import ReplaceWhere
from crescando.client.bulk.rows import Rows
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import merged_groups, rows_answer
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.key_changes import HashBag, Hashes, HashSet, hashes_of
from crescando.compute.expressions.python_values import python_values
from crescando.compute.statement.shape import Column, Kind
from crescando.errors import ReadFailedError
from crescando.expressions.binder.template import Prepared, Template
from crescando.expressions.expression import ColumnName, Expr, call, param
from crescando.expressions.values.columns import take
from crescando.schema import TableSchema

LISTED_MAX = 4_096
"""Up to this many values are looked up with an IN list, which can use a key but is slow to route."""

HASHES_MAX = 65_536
"""Up to this many, storage scans for a list of their hashes. For more, it returns the whole column."""

SLICES_MAX = 4_096
"""A read that exceeds the size limit of a result is split by hash, into at most this many."""

_SEED = 0
"""The seed for hashes that only divide or preselect rows. It can be fixed, since a collision does no harm."""

Consumer = Callable[[Sequence[Column]], None]


class Residue(NamedTuple):
    """The keys whose hash leaves the remainder `number`."""

    number: int = 0
    modulus: int = 1

    def restrict(self, where: Expr | None, key: Sequence[Expr]) -> Expr | None:
        """Add its condition to a predicate."""
        if self.modulus == 1:
            return where
        hashed = abs(call("hash_row", _SEED, *key) % self.modulus) == self.number
        return hashed if where is None else where & hashed


class Filter(NamedTuple):
    """A predicate with its parameters. It `is_listed` if it has an IN list.

    With `replaced`, it passes only rows that match that predicate too.
    """

    where: Expr | None = None
    params: Sequence[object] = ()
    is_listed: bool = False
    replaced: ReplaceWhere | None = None

    def also(self, condition: Expr | None) -> Filter:
        """Return it with a further condition, if any."""
        if condition is None:
            return self
        return self._replace(where=condition if self.where is None else self.where & condition)


def stored_rows(
    dispatcher: Dispatcher,
    table: TableSchema,
    names: Sequence[str],
    matching: Rows,
    residue: Residue | None = None,
) -> Steps[Rows]:
    """Read the columns `names` of the rows whose first ones equal a row of `matching`, which has no NULLs.

    With a `residue`, all those rows belong to it.
    """
    names = tuple(dict.fromkeys(names))
    parts, n_matched = [Rows.empty(table, names)], len(matching.columns)
    if not len(matching):
        return parts[0]
    outputs = [ColumnName(name) for name in names]
    wanted = filter_for(dispatcher, outputs[:n_matched], matching)
    wanted = wanted.also(None if residue is None else residue.restrict(None, outputs[:n_matched]))
    hashes = HashSet(_distinct_hashes(matching))

    def keep(page: Sequence[Column]) -> None:
        rows = Rows(dict(zip(names, page, strict=True)))
        parts.append(rows.keep(hashes.positions(hashes_of(page[:n_matched], _SEED)) >= 0))

    yield from read_stored(dispatcher, table, outputs, wanted, keep)
    found = Rows.join(parts)
    return found.keep(found.only(names[:n_matched]).find_in(matching) >= 0)


def read_stored(
    dispatcher: Dispatcher,
    table: TableSchema,
    outputs: Sequence[Expr],
    wanted: Filter,
    consume: Consumer,
    *,
    is_distinct: bool = False,
) -> Steps[None]:
    """Pass `consume` pages of one or more rows. With `is_distinct`, storage may omit repeated rows."""
    pin = None
    if not wanted.is_listed and _is_long(dispatcher, table):
        pin = yield from pin_for_pages(dispatcher, table.id)
    if pin is None:
        yield from _read_whole(dispatcher, table, outputs, wanted, consume, is_distinct)
        return
    with closing(pin):
        pages = pin.read(table, outputs, wanted.where, wanted.params, wanted.replaced)
        while (page := (yield from pages.next())) is not None:
            consume(page)


def _is_long(dispatcher: Dispatcher, table: TableSchema) -> bool:
    """Return whether a table is worth a pin. Storage reports a new fork only later."""
    return not dispatcher.backend.long_tables.keys().isdisjoint((table.id, table.shared_id))


def _read_whole(
    dispatcher: Dispatcher,
    table: TableSchema,
    outputs: Sequence[Expr],
    wanted: Filter,
    consume: Consumer,
    is_distinct: bool,
) -> Steps[None]:
    named, slices = tuple((f"c{index}", each) for index, each in enumerate(outputs)), [Residue()]
    while slices:
        number, n_slices = residue = slices.pop()
        where = residue.restrict(wanted.where, outputs)
        template = (
            Template(Kind.READ, where, group_by=named) if is_distinct else Template(Kind.READ, where, named)
        )
        request = Prepared(template, table, dispatcher.backend.request_bytes_max).request(wanted.params)
        pending = Pending()
        dispatcher.backend.submit_batch((within(request, wanted.replaced),), (pending,))
        yield pending.outcome
        if isinstance(pending.exception(), ReadFailedError) and n_slices < SLICES_MAX:
            slices += [Residue(number + index * n_slices, 4 * n_slices) for index in range(4)]
            continue
        columns = merged_groups(pending.result()) if is_distinct else rows_answer()(pending.result())._columns
        if len(columns[0]):
            consume(columns)


def filter_for(dispatcher: Dispatcher, terms: Sequence[Expr], matching: Rows) -> Filter:
    """Return a filter that passes at least the rows in which `terms` equal one of the `matching` rows."""
    found, bytes_max = Filter(), dispatcher.backend.request_bytes_max
    are_columns = all(isinstance(each, ColumnName) for each in terms)
    if are_columns and LISTED_MAX < len(matching) <= min(HASHES_MAX, bytes_max // 64):
        hashes = tuple(_distinct_hashes(matching).view(np.int64).tolist())
        return Filter(call("hash_row", _SEED, *terms).isin(param(0)), (hashes,), is_listed=True)
    for term, column in zip(terms, matching.columns.values(), strict=True):
        first = len(found.params)
        if column.type.is_float or not (column.valid is None or column.valid.all()):
            continue  # NaN equals NaN in a constraint, and NULL may equal NULL.
        if len(column) <= LISTED_MAX and _listed_bytes(column) <= bytes_max // 4:
            found = Filter(found.where, (*found.params, python_values(column)), is_listed=True)
            found = found.also(term.isin(param(first)))
        elif not column.type.is_textual:
            bounds = python_values(take(column, np.array([column.values.argmin(), column.values.argmax()])))
            found = found._replace(params=(*found.params, *bounds))
            found = found.also(term.between(param(first), param(first + 1)))
        if len(found.params) > 2:
            break
    return found


def _distinct_hashes(rows: Rows) -> Hashes:
    hashes = HashBag()
    hashes.add(hashes_of(rows.columns.values(), _SEED))
    return hashes.distinct()


def _listed_bytes(column: Column) -> int:
    """Return at least the encoded size of a column's values."""
    n_bytes = 16 * len(column)
    return (
        n_bytes + int(np.diff(column.strings.offsets)[column.values].sum())
        if column.type.is_textual
        else n_bytes
    )
