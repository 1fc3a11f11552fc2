"""Writes ``random()`` and ``gen_random_uuid()`` in DuckDB's SQL."""

import re
from collections import Counter
from collections.abc import Callable, Collection
from functools import cached_property

from crescando.expressions.draws import DRAWS, new_seed
from crescando.query.execute.analytic.fields import CompiledField
from crescando.query.execute.analytic.routines import NAMES
from crescando.query.execute.analytic.terms import Bindings, Callback
from crescando.query.logical.plan import Subquery
from crescando.schema import DataType

_RANDOM = "random()"
_VARIABLE = re.compile(r"\bdrawn\d+\b")


def is_random(sql: str) -> bool:
    """Return whether generated SQL has another value each time it is evaluated."""
    return _RANDOM in sql or NAMES[True] in sql


class Draws:
    """The calls of one execution. Their SQL is equal, so that DuckDB matches outputs with GROUP BY."""

    def __init__(self) -> None:
        self._variables: dict[str, str] = {}
        self._subqueries: dict[object, str] = {}

    @cached_property
    def _seeds(self) -> tuple[int, int]:
        """Make UUIDs unpredictable, which DuckDB's generator is not."""
        return new_seed(), new_seed()

    def label(self, function: str, start: int = -1) -> str:
        """Name a call of a volatile function. The copies of one have the same `start` in the statement."""
        name = f"{function}() #{len(self._variables)}" if start < 0 else f"{function}() at {start}"
        self._variables.setdefault(name, f"drawn{len(self._variables)}")
        return name

    def subquery_label(self, subquery: Subquery) -> str:
        """Name a volatile subquery. The copies of one have the same location."""
        key = subquery if subquery.tested else (subquery.form, subquery.query.location)
        if key not in self._subqueries:
            self._subqueries[key] = self.label("subquery")
        return self._subqueries[key]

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
        variables = [self._variables.get(each.name) for each in operands]
        pairs = list(zip(operands, variables, strict=True))
        uses = Counter[str | None]()
        if any(variables):
            uses.update(_VARIABLE.findall(write([variable or each.sql for each, variable in pairs])))
        if any(uses[each] > 1 for each in variables):
            arguments, written = dict[str, str](), []
            for number, (each, variable) in enumerate(pairs):
                # The other calls stay in place, where a condition may skip them. A subquery cannot.
                if uses[variable] > 1 or "SELECT " in each.sql:
                    written.append(variable or f"selected{number}")
                    arguments[written[-1]] = each.sql
                else:
                    written.append(each.sql)
            if "SELECT " not in (body := write(written)):
                return f"invoke(lambda {', '.join(arguments)}: {body}, {', '.join(arguments.values())})"
        return write([each.sql for each in operands])
