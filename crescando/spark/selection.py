"""What one scan requests of a table, view or query."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass
from typing import NamedTuple

from crescando.catalog.constraints import quoted
from crescando.expressions.display import as_sql
from crescando.expressions.expression import Expr
from crescando.expressions.parser import parse_expression
from crescando.schema import DataType

_SHOWN_CHARACTERS = 200


@dataclass(frozen=True)
class Fragment:
    """An SQL expression. The names of its parameters are unique within a `Selection`."""

    sql: str
    params: Mapping[str, object]
    type: DataType

    @property
    def expression(self) -> Expr:
        return parse_expression(self.sql, self.params)

    def __str__(self) -> str:
        shown = as_sql(self.expression)
        return shown if len(shown) <= _SHOWN_CHARACTERS else f"{shown[:_SHOWN_CHARACTERS]}..."


class Aggregate(NamedTuple):
    """A function of `crescando.agg`, and the type that its result must fit."""

    function: str
    argument: Fragment | None
    type: DataType

    @property
    def sql(self) -> str:
        argument = "*" if self.argument is None else self.argument.sql
        if self.function == "count_distinct":
            return f"count(DISTINCT {argument})"
        return f"{self.function}({argument})"

    def __str__(self) -> str:
        return f"{self.function}({self.argument or '*'})"


class SortKey(NamedTuple):
    """One key of ORDER BY."""

    value: Fragment
    is_descending: bool
    are_nulls_first: bool

    @property
    def direction(self) -> str:
        return (
            f"{'DESC' if self.is_descending else 'ASC'} NULLS {'FIRST' if self.are_nulls_first else 'LAST'}"
        )

    def __str__(self) -> str:
        return f"{self.value} {self.direction}"


@dataclass(frozen=True, slots=True)
class Selection:
    """Of the rows that pass all `filters`, either some `columns`, or `keys` and `aggregates`.

    The `limit` keeps the first rows by `order`, whose ties the source's own order breaks.
    """

    filters: tuple[Fragment, ...] = ()
    columns: tuple[str, ...] = ()
    keys: tuple[Fragment, ...] = ()
    aggregates: tuple[Aggregate, ...] = ()
    order: tuple[SortKey, ...] = ()
    limit: int | None = None

    def statement(self, relation: str) -> tuple[str, dict[str, object]]:
        """Return the query of a relation, and its parameters."""
        keys = [f"{each.sql} AS key{index}" for index, each in enumerate(self.keys)]
        values = [f"{each.sql} AS value{index}" for index, each in enumerate(self.aggregates)]
        clauses = {
            "SELECT": ", ".join([*map(quoted, self.columns), *keys, *values]),
            "FROM": relation,
            "WHERE": " AND ".join(each.sql for each in self.filters),
            "GROUP BY": _listed(range(1, len(keys) + 1)),
            "ORDER BY": ", ".join(f"{each.value.sql} {each.direction}" for each in self.order),
            "LIMIT": "" if self.limit is None else str(self.limit),
        }
        fragments = [*self.filters, *self.keys, *(each.value for each in self.order)]
        fragments += [each.argument for each in self.aggregates if each.argument is not None]
        params = {name: value for each in fragments for name, value in each.params.items()}
        return " ".join(f"{keyword} {body}" for keyword, body in clauses.items() if body), params

    def explained(self) -> list[str]:
        """Return the entries for Spark's plan."""
        entries = {
            "PushedFilters": _listed(self.filters),
            "PushedGroupBy": _listed(self.keys),
            "PushedAggregates": _listed(self.aggregates),
            "PushedOrder": _listed(self.order),
            "PushedLimit": "" if self.limit is None else str(self.limit),
        }
        return [f"{label}: [{items}]" for label, items in entries.items() if items]


def interval_filters(columns: Sequence[str], low: Sequence[object], high: Sequence[object]) -> list[Fragment]:
    """Return the conditions of an interval of rows, like `KeyOrder.within`."""
    filters = []
    for name, bound, negation in (("low", low, ""), ("high", high, "NOT ")):
        if bound:
            params = {f"{name}{at}": value for at, value in enumerate(bound) if value is not None}
            filters.append(Fragment(negation + _at_least(columns, bound, name), params, DataType.BOOL))
    return filters


def _at_least(columns: Sequence[str], bound: Sequence[object], name: str, at: int = 0) -> str:
    column, value = quoted(columns[at]), f":{name}{at}"
    if at == len(bound) - 1:
        return f"({column} IS NOT NULL AND {column} >= {value})"
    rest = _at_least(columns, bound, name, at + 1)
    if bound[at] is None:
        return f"({column} IS NOT NULL OR {rest})"
    return f"({column} IS NOT NULL AND {column} >= {value} AND ({column} > {value} OR {rest}))"


def _listed(items: Iterable[object]) -> str:
    return ", ".join(map(str, items))
