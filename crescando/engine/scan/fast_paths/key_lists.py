"""Derive from a predicate the primary keys of its rows."""

from collections.abc import Callable, Sequence
from itertools import compress, product
from math import prod
from operator import itemgetter
from typing import Any, NamedTuple

from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter, Term
from crescando.engine.plan import ShapePlan, comparison_of
from crescando.engine.scan.match.keys import compare_physically
from crescando.engine.storage.row_access import ROWS_MAX, Values
from crescando.engine.storage.table import ScanTable

COMBINATIONS_MAX = 32 * ROWS_MAX
"""The most combinations of values from which a list of hashes may select the keys."""


class _Interval(NamedTuple):
    """The comparisons that bound an integer column."""

    low_op: str
    low: Parameter
    high_op: str
    high: Parameter

    def values(self, parameters: Values) -> Sequence[int]:
        low, high = parameters[self.low.index], parameters[self.high.index]
        if low is None or high is None:
            return ()
        # One value beyond the limit suffices to reject it.
        return range(low + (self.low_op == ">"), high + (self.high_op == "<="))[: ROWS_MAX + 1]


class KeyList:
    """The keys of a predicate.

    Attributes
    ----------
    columns : tuple of int
        The primary key if the predicate limits all of it; otherwise none.
    rest : tuple of Term
        The conjuncts that remain to be tested.
    one : callable or None
        Returns the key from the parameters, if there is always exactly one.
    """

    def __init__(self, table: ScanTable, plan: ShapePlan) -> None:
        sources: dict[int, Parameter | _Interval] = {}
        used: dict[int, list[Term]] = {}
        bounds: dict[tuple[int, str], tuple[str, Parameter, Term]] = {}
        for term in plan.conjuncts:
            match comparison_of(term):
                case (ColumnRef(column, kind), "=" | "in", given) if compare_physically(kind, given.type):
                    if column not in sources:
                        sources[column], used[column] = given, [term]
                case (ColumnRef(column, kind), op, given) if kind.is_integer and given.type.is_integer:
                    bounds[column, op[0]] = op, given, term
        self.columns: tuple[int, ...] = ()
        if all(x in sources or ((x, ">") in bounds and (x, "<") in bounds) for x in table.key_ids):
            self.columns = table.key_ids
            for column in set(self.columns) - sources.keys():
                low, high = bounds[column, ">"], bounds[column, "<"]
                sources[column], used[column] = _Interval(*low[:2], *high[:2]), [low[2], high[2]]
        self._sources = [sources[column] for column in self.columns]
        self.has_interval = _Interval in map(type, self._sources)
        rest = [x for x in plan.conjuncts if not any(x in used[column] for column in self.columns)]
        self._hashes = next(filter(None, map(self._hash_list, rest)), None)
        self.rest = tuple(x for x in rest if self._hashes is None or x is not self._hashes[0])
        indices = [x.index for x in self._sources if isinstance(x, Parameter) and not x.many]
        is_one = 0 < len(indices) == len(self._sources) and self._hashes is None
        self.one = picker(indices) if is_one else None

    def _hash_list(self, term: Term) -> tuple[Term, int, int, Callable[[Values], Values]] | None:
        """Recognize ``hash_row(seed, key...) IN list``, with which a client lists composite keys."""
        match term:
            case Apply("in", (Apply("hash_row", (Parameter() as seed, *hashed)), Parameter() as given)):
                ids = [x.column for x in hashed if isinstance(x, ColumnRef) and x.column in self.columns]
                if len(ids) == len(hashed) and given.type.is_integer:
                    return term, seed.index, given.index, picker([*map(self.columns.index, ids)])
        return None

    def all(self, parameters: Values) -> list[Values] | None:
        """Return the distinct keys, or None if they are many."""
        lists: list[Any] = []
        for each in self._sources:
            if isinstance(each, _Interval):
                lists += (each.values(parameters),)
            else:
                lists += (dict.fromkeys(parameters[each.index]) if each.many else (parameters[each.index],),)
        if prod(map(len, lists)) > (ROWS_MAX if self._hashes is None else COMBINATIONS_MAX):
            return None
        keys = [*product(*lists)]
        if self._hashes is None:
            return keys
        _, seed, given, pick = self._hashes
        hashes = hash_each(parameters[seed], [*map(pick, keys)])
        keys = [*compress(keys, map({*parameters[given]}.__contains__, hashes))]
        return keys if len(keys) <= ROWS_MAX else None


def picker(indices: Sequence[int]) -> Callable[[Values], Values]:
    """Return a function that selects some items of a tuple, as a tuple."""
    if len(indices) > 1:
        return itemgetter(*indices)
    return itemgetter(slice(indices[0], indices[0] + 1) if indices else slice(0))
