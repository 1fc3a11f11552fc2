"""Restricts an UPDATE or DELETE to the rows that a query has selected, and assigns its values to them."""

from collections.abc import Mapping, Sequence
from functools import cache
from typing import Any

import numpy as np
from msgspec.structs import replace

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.local_rows import hashable
from crescando.client.transactions.buffer.equal_rows import OCCURRENCE, drawn_separately, occurrences
from crescando.client.transactions.buffer.layout import TableLayout, condition, shifted
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.row_hash import hash_rows
from crescando.compute.expressions.values import from_column
from crescando.compute.statement.functions import LOOKUP
from crescando.compute.statement.partition import carries_positions
from crescando.compute.statement.ranges import key_ranges
from crescando.compute.statement.shape import Apply, Assignment, Column, ColumnRef, Parameter, Term
from crescando.expressions.binder.bind import Binder
from crescando.expressions.binder.generated import with_generated_assignments
from crescando.expressions.binder.sizes import checked_size
from crescando.expressions.values.columns import take
from crescando.roles.protocol.requests import Request
from crescando.schema import DataType, TableSchema
from crescando.types import FULL_RING


class ListedRows:
    """The rows of a table whose columns `names` have the values of `identity`; see `joined_input`.

    If it `numbers_rows`, each entry stands for one of several equal rows. Otherwise it stands for them all.
    """

    def __init__(
        self,
        dispatcher: Dispatcher,
        schema: TableSchema,
        names: Sequence[str],
        identity: Sequence[Column],
        numbers_rows: bool,
    ) -> None:
        self._schema, self._numbers_rows = schema, numbers_rows
        self._has_key = tuple(names) == schema.declared_key
        self._seed = int.from_bytes(dispatcher.nonce()[:7])
        self._bytes_max = dispatcher.home.backend.request_bytes_max
        self._refs = [ColumnRef(each.id, each.type) for each in map(schema.column, names)]
        self._identity = self._with_occurrences(identity)

    def _with_occurrences(self, rows: Sequence[Column]) -> list[Column]:
        if not self._numbers_rows:
            return list(rows)
        numbers = occurrences(row_hashes(self._seed, rows).tolist())
        return [*rows, Column(DataType.INT64, np.array(numbers, np.int64))]

    def positions_of(self, written: Sequence[Column]) -> np.ndarray:
        """Return the position in the list of each row that the write has returned, given its identity."""
        hashes = row_hashes(self._seed, self._identity)
        order = np.argsort(hashes)
        return order[np.searchsorted(hashes[order], row_hashes(self._seed, self._with_occurrences(written)))]

    def restrict(self, request: Request, assigned: Sequence[Column]) -> Request:
        """Restrict a write further. The values of `assigned` replace those of its first assignments."""
        if not self._numbers_rows:
            return self._request(request, self._refs, self._identity, assigned)
        *identity, numbers = self._identity
        first = np.flatnonzero(numbers.values == 0)
        of_first = self._request(
            request, self._refs, [take(x, first) for x in identity], [take(x, first) for x in assigned]
        )
        numbered = self._request(request, [*self._refs, OCCURRENCE], self._identity, assigned)
        return replace(of_first, numbered=numbered)

    def joined(self, request: Request, columns: Mapping[int, Column]) -> Request:
        """Restrict a write whose terms use further `columns`, by id, which have a value for each row."""
        return self._request(request, self._refs, self._identity, (), columns)

    def _request(
        self,
        request: Request,
        refs: Sequence[ColumnRef],
        identity: Sequence[Column],
        assigned: Sequence[Column],
        joined: Mapping[int, Column] | None = None,
    ) -> Request:
        """Return the write of the rows whose columns `refs` have the values of `identity`."""
        schema, seed = self._schema, self._seed
        hashes, parameters = row_hashes(seed, identity), list(request.parameters)

        def parameter(value: Any, kind: DataType) -> Parameter:
            parameters.append(value)
            return Parameter(len(parameters) - 1, kind, isinstance(value, tuple))

        hashed = Apply("hash_row", (parameter(seed, DataType.INT64), *refs), DataType.INT64)
        all_keys = cache(lambda: parameter(tuple(hashes.tolist()), DataType.INT64))

        def looked_up(column: Column) -> Term:
            if column.valid is None:
                keys = all_keys()
            else:  # A key that is not listed yields NULL.
                keys = parameter(tuple(hashes[column.valid].tolist()), DataType.INT64)
            known = parameter(tuple([x for x in column.to_list() if x is not None]), column.type)
            return Apply(LOOKUP, (hashed, keys, known), column.type)

        lookups = {key: looked_up(column) for key, column in (joined or {}).items()}
        where: Term | None
        if not len(hashes):
            where = parameter(False, DataType.BOOL)
        elif self._has_key:
            keys = list(zip(*(hashable(each.to_list()) for each in identity), strict=True))
            where, listed = TableLayout(schema).key_predicate(keys, seed)
            assert where is not None
            where = shifted(where, len(parameters))
            parameters += listed
        else:
            where = condition("in", hashed, parameter(tuple(hashes.tolist()), DataType.INT64))
        if request.shape.where is not None:
            where = condition("and", _substituted(request.shape.where, lookups), where)
        assignments = [Assignment(x.column, _substituted(x.term, lookups)) for x in request.shape.assignments]
        if OCCURRENCE in refs:
            assignments = [Assignment(x.column, drawn_separately(x.term)) for x in assignments]
        for at, column in enumerate(assigned):
            assignments[at] = Assignment(assignments[at].column, looked_up(column))
        binder = Binder(schema, {})
        complete = with_generated_assignments(binder, schema, assignments, len(parameters))
        parameters += (slot.stored for slot in binder.slots)
        shape = replace(request.shape, where=where, assignments=complete, names=-1)
        is_everywhere = carries_positions(schema) or not len(hashes)
        ranges = (FULL_RING,) if is_everywhere else key_ranges(schema, where, tuple(parameters))
        request = replace(request, shape=shape, parameters=tuple(parameters), ranges=ranges)
        return checked_size(request, self._bytes_max)


def _substituted(term: Term, by_column: Mapping[int, Term]) -> Term:
    if isinstance(term, Apply) and by_column:
        return Apply(term.op, tuple(_substituted(each, by_column) for each in term.args), term.type)
    return by_column.get(term.column, term) if isinstance(term, ColumnRef) else term


def row_hashes(seed: int, columns: Sequence[Column]) -> np.ndarray:
    """Return what ``hash_row`` gives for each row."""
    if not len(columns[0]):
        return np.zeros(0, np.int64)
    hashed = hash_rows([as_value([seed], DataType.INT64), *map(from_column, columns)])
    return hashed.broadcast(len(columns[0])).data
