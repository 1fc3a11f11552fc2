"""Writes ``random()`` and ``gen_random_uuid()`` in DuckDB's SQL."""

from __future__ import annotations

from collections.abc import Callable, Collection
from functools import cached_property

from crescando.client.expressions.draws import DRAWS, new_seed
from crescando.query.execute.analytic.fields import CompiledField
from crescando.query.execute.analytic.routines import NAMES
from crescando.query.execute.analytic.terms import Bindings, Callback
from crescando.schema import DataType

_RANDOM = "random()"


def is_random(sql: str) -> bool:
    """Return whether generated SQL has another value each time it is evaluated."""
    return _n_draws(sql) > 0


def _n_draws(sql: str) -> int:
    return sql.count(_RANDOM) + sql.count(NAMES[True])


class Draws:
    """The calls of one execution. Their SQL is equal, so that DuckDB matches outputs with GROUP BY."""

    def __init__(self) -> None:
        self._variables: dict[str, str] = {}

    @cached_property
    def _seeds(self) -> tuple[int, int]:
        """Make UUIDs unpredictable, which DuckDB's generator is not."""
        return new_seed(), new_seed()

    def label(self, function: str, start: int = -1) -> str:
        """Name a call of a volatile function. The copies of one have the same `start` in the statement."""
        name = f"{function}() #{len(self._variables)}" if start < 0 else f"{function}() at {start}"
        self._variables.setdefault(name, f"drawn{len(self._variables)}")
        return name

    def field(self, function: str, bindings: Bindings) -> CompiledField:
        """Return a further call."""
        name = self.label(function)
        if function == "random":
            return CompiledField(name, _RANDOM, DataType.FLOAT64)
        seeds = (bindings.constant(DataType.INT64, each) for each in self._seeds)
        hashes = (f"xor({each}, CAST(hash({_RANDOM}) >> 1 AS BIGINT))" for each in seeds)
        callback = Callback(DRAWS[function][0], (DataType.INT64,) * 2, DataType.STRING)
        return CompiledField(name, bindings.call(callback, hashes), DataType.STRING)

    def written(self, operands: Collection[CompiledField], write: Callable[[list[str]], str]) -> str:
        """Return the SQL of an expression, which draws once for each call even if it repeats the operand."""
        sql = write([each.sql for each in operands])
        if not self._variables or "SELECT " in sql:  # A lambda cannot contain a subquery.
            return sql
        drawn = {self._variables[x.name]: x.sql for x in operands if x.name in self._variables}
        if not drawn or _n_draws(sql) == sum(_n_draws(each.sql) for each in operands):
            return sql
        body = write([self._variables.get(each.name, each.sql) for each in operands])
        return f"invoke(lambda {', '.join(drawn)}: {body}, {', '.join(drawn.values())})"
