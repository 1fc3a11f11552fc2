"""Turns a bound tree into statements for the executor, as written or with parameters for its literals."""

from collections.abc import Callable, Mapping, Sequence, Set
from functools import cached_property, partial
from typing import Any

from crescando.errors import PostgresError
from crescando.sql.bound import Bound
from crescando.sql.postgres.expressions import ScalarBinder
from crescando.sql.postgres.lifting import Places
from crescando.sql.postgres.switches import Forms, switches_of
from crescando.sql.postgres.values import rendered
from crescando.sql.tree import NODES_MAX, QUERIES, Node, Parsed

_NODES_PER_BOUND, _NODES_MIN = 100, 1000
"""Limit the result, which can grow exponentially because some conversions repeat their operand."""


def _join_lists(tree: Node, keys: Set[int]) -> None:
    """Let some parameters stand for the whole IN lists that they begin."""
    for node in tree.walk():
        if node.key == "in" and node.expressions:
            first = node.expressions[0]
            if first.key == "placeholder" and first.value in keys:
                node.args, first.arg_key = {"this": node.this, "field": first}, "field"


class TreeTemplate:
    """A bound tree, whose literals are slots and whose nodes can occur in several places.

    Attributes
    ----------
    keys : tuple
        The indexes of its parameters.
    rendered : dict
        What each slot stands for.
    is_shareable : bool
        Whether it can serve statements with other literals.
    """

    def __init__(
        self,
        text: str,
        tree: Node,
        binder: ScalarBinder,
        *,
        is_explain: bool,
        is_locking: bool,
        is_analyze: bool = False,
        is_verbose: bool = False,
    ) -> None:
        self._text, self._tree, self._is_explain, self._is_locking = text, tree, is_explain, is_locking
        self._is_analyze, self._is_verbose = is_analyze, is_verbose
        inputs, keys = binder.inputs, set[int]()
        self._n_parameters, self._patterns = inputs.n_parameters, list[int]()
        has_choice = False
        self.inputs, slots = inputs, dict[Node, None]()
        pending, budget = [tree], min(_NODES_MIN + _NODES_PER_BOUND * binder.size, NODES_MAX)
        while pending:
            node = pending.pop()
            if not (budget := budget - 1):
                raise PostgresError(
                    "54001", "the statement is too complex", hint="Split it, or use a subquery."
                )
            if (key := node.key) == "slot":
                slots[node] = None
            elif key == "placeholder":
                keys.add(node.value)
            elif key != "column":
                if "escape" in node.args and self._has_pattern(node):
                    self._patterns.append(node.expression.value)
                has_choice = has_choice or key == "or" or key == "case"
                for value in node.args.values():
                    if type(value) is Node:
                        pending.append(value)
                    elif type(value) is list:
                        pending += value
        self.keys = tuple(sorted(keys))
        # Rendering reports an invalid literal while the statement is bound.
        self.rendered = {each: rendered(each) for each in reversed(slots)}
        self._has_switches = has_choice and tree.key in QUERIES and bool(switches_of(tree))
        self.is_shareable = not (inputs.n_parameters or inputs.derived or keys or is_explain)

    @cached_property
    def places(self) -> Places:
        """Where its literals occur."""
        return Places(self._tree, self.rendered, self.inputs, self._is_locking)

    def _has_pattern(self, node: Node) -> bool:
        if not (escape := node.args.get("escape")) or node.expression.key != "placeholder":
            return False
        return bool(escape.value == "\\" and node.expression.value < self._n_parameters)

    def statement(self) -> Bound:
        """Return a statement for the executor that is right for all values of its parameters."""
        if self._n_parameters:
            return Forms(self._text, partial(self._as_written, True), has_switches=False).general
        return self._forms(has_escapes=True).for_values(())

    def specializer(self) -> Callable[[Sequence[Any]], Bound] | None:
        """Return a function that finds a faster statement for some parameter values, if there can be one."""
        if not (self._patterns or (self._has_switches and self._n_parameters)):
            return None
        patterns, escaped = self._patterns, self._forms(has_escapes=True)
        unescaped = self._forms(has_escapes=False) if patterns else escaped

        def specialized(parameters: Sequence[Any]) -> Bound:
            # Without its ESCAPE clause, a pattern allows a range scan.
            has_escapes = any("\\" in str(parameters[index]) for index in patterns)
            return (escaped if has_escapes else unescaped).for_values(parameters)

        return specialized

    def _forms(self, *, has_escapes: bool) -> Forms:
        return Forms(self._text, partial(self._as_written, has_escapes), has_switches=self._has_switches)

    def lifted(self, parameters: Mapping[Node, Node], n_keys: int, lists: Set[int]) -> Forms:
        """Return the statement with parameters for some slots. The keys in `lists` are whole IN lists."""

        def build() -> Parsed:
            tree = self._tree.filled({**self.rendered, **parameters}.__getitem__)
            if lists:
                _join_lists(tree, lists)
            return self._parsed(tree, tuple(range(n_keys)))

        return Forms(self._text, build, has_switches=self._has_switches)

    def _as_written(self, has_escapes: bool) -> Parsed:
        tree = self._tree.filled(self.rendered.__getitem__)
        if not has_escapes:
            for node in filter(self._has_pattern, tree.walk()):
                del node.args["escape"]
        return self._parsed(tree, self.keys)

    def _parsed(self, tree: Node, keys: tuple[int, ...]) -> Parsed:
        return Parsed(
            self._text,
            tree,
            keys,
            self._is_explain,
            locks=self._is_locking,
            is_analyze=self._is_analyze,
            is_verbose=self._is_verbose,
        )
