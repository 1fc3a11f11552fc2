"""Keeps the compiled programs of a plan, whether or not it has fragments."""

from collections.abc import Collection, Hashable, Mapping, Sequence
from typing import Any

from crescando.expressions.expression import Literal, identity_of
from crescando.expressions.parameters import Value
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic.compiler import CompiledQuery, QueryCompiler
from crescando.query.logical import plan, walk
from crescando.query.typer import KeptTypes, TypedColumn

_PROGRAMS_MAX = 16

_KEY_LENGTH_MAX = 1 << 14
"""Characters in the parameters of a program that is kept."""


class Programs:
    """The recent programs of `root`, of which DuckDB runs the `queries` and storage the `fragments`.

    A program contains the values of its parameters. One for other values reuses the latest `types`.
    """

    def __init__(
        self,
        root: plan.Query,
        queries: Collection[plan.Query],
        fragments: Mapping[plan.Query, Sequence[TypedColumn]] | None = None,
        types: KeptTypes | None = None,
        rewritten: plan.Query | None = None,
    ) -> None:
        self.root, self._fragments, self._types, self.rewritten = root, fragments, types, rewritten
        self._parameters = walk.parameters([term for each in queries for term in each.terms()])
        self._is_reusable = all(map(_is_reusable, queries))
        self._recent: dict[Hashable, CompiledQuery] = {}

    def get(
        self, values: Mapping[int | str, Value], cancellation: Cancellation | None = None
    ) -> CompiledQuery:
        """Return the program for some values, of which those that only fragments use make no difference."""
        key = self.key(values)
        if (program := self._recent.get(key)) is None:
            compiler = QueryCompiler(values, cancellation, self._fragments, earlier=self._types)
            program, self._types = compiler.program(self.root, self.rewritten), compiler.kept_types
            if key is not None:
                self._recent = dict([*self._recent.items(), (key, program)][-_PROGRAMS_MAX:])
        return program

    def key(self, values: Mapping[int | str, Value]) -> Hashable:
        """Return what executions with the same constants have in common; None if each has its own."""
        if not self._is_reusable:
            return None
        key = tuple(_identity(values[each]) for each in self._parameters)
        return key if sum(map(len, key)) <= _KEY_LENGTH_MAX else None


def _identity(value: Any) -> str:
    if isinstance(value, tuple):
        first_subscript = getattr(value, "lower", 1)
        return f"{first_subscript}[{', '.join(map(_identity, value))}]"
    return f"{type(value).__name__} {identity_of(Literal(value))}"


def _is_reusable(query: plan.Query) -> bool:
    """A program also contains the time, the seed of its random values, and a server's session."""
    if any(isinstance(each, plan.Scan) and each.is_served for each in walk.leaves(query.root)):
        return False
    return all(each.name == "unnest" for each in query.operands if isinstance(each, plan.Invocation))
