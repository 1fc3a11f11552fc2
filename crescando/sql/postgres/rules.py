"""The tables through which the modules of `families` extend the binder.

A rule returns None if it does not apply to its operands. Rules precede the overloads of the registry.
"""

from bisect import insort
from collections.abc import Callable, Sequence
from typing import Any

from crescando.sql.postgres.bound_values import Value
from crescando.sql.postgres.types import Type
from crescando.sql.tree import Node

Call = Callable[[str, Sequence[Value]], Node]
"""Builds a call of a function of the store, with the DISTINCT, ORDER BY, FILTER and OVER clauses."""


PRECEDENCE = (
    "arrays",
    "collations",
    "datetimes",
    "intervals",
    "enums",
    "rows",
    "json",
    "mathematics",
    "networks",
    "sets",
)
"""The modules that have rules under the same name, in the order in which their rules are tried."""


def _rank(rule: Callable[..., Any]) -> int:
    module = rule.__module__.rpartition(".")[2]
    return PRECEDENCE.index(module) if module in PRECEDENCE else len(PRECEDENCE)


class Rules[R: Callable[..., Any]](dict[str, list[R]]):
    """Rules by name; sorted by `PRECEDENCE`, so that the order of imports does not matter."""

    def on(self, *names: str) -> Callable[[R], R]:
        """Return a decorator that adds a rule."""

        def add(rule: R) -> R:
            for name in names:
                insort(self.setdefault(name, []), rule, key=_rank)
            return rule

        return add

    def apply(self, name: str, *operands: Any) -> Any:
        """Return the result of the first rule that applies, or None."""
        for rule in self.get(name, ()):
            if (found := rule(*operands)) is not None:
                return found
        return None


CALLS: Rules[Callable[[str, Sequence[Value], Call], Value | None]] = Rules()
"""By the name of a function or the symbol of an operator. A subscript is ``[]``, and a slice ``[:]``."""

AGGREGATES: set[str] = set()
"""The names in `CALLS` that aggregate rows."""

DRAWS: set[str] = set()
"""The names in `CALLS` that return random values."""

SETS: Rules[Callable[[str, Sequence[Value]], list[Value] | None]] = Rules()
"""Bind a function that returns a set, as one array per column. Only some columns have names."""

CASTS: Rules[Callable[[Value, Type], Value | None]] = Rules()
"""By the category of the target or the source. They also receive literals and parameters of unknown type."""

KEYS: Rules[Callable[[Value, bool], Value | None]] = Rules()
"""By category: what values are compared by, if not as stored. The flag is set if their order matters too."""

OPERANDS: Rules[Callable[[Sequence[Value]], list[Node] | None]] = Rules()
"""By category: cheaper operands for a comparison of these values."""

IMPLICIT: Rules[Callable[[], Value]] = Rules()
"""Supply the arguments that the registry's table of this name lists."""

PARAMETERS: dict[str, dict[str, Node | None]] = {}
"""For the functions that take named arguments: their parameters in order, with the syntax of any default."""
