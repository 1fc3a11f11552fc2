"""Turns a bound tree into statements for the executor, as written or with parameters for its literals."""

from __future__ import annotations

from functools import partial

from crescando.errors import PostgresError
from crescando.sql.bound import Bound
from crescando.sql.postgres.expressions import Expressions
from crescando.sql.postgres.values import rendered
from crescando.sql.tree import NODES_MAX, WRITES, Node, Parsed

_NODES_PER_BOUND, _NODES_MIN = 100, 1000
"""Limit the result, which can grow exponentially because some conversions repeat their operand."""

_FILTERS = ("where", "on", "limit", "offset")


class Template:
    """A bound tree, whose literals are slots and whose nodes can occur in several places.

    Attributes
    ----------
    keys : tuple
        The indexes of its parameters.
    patterns : list
        Those that are LIKE patterns with the default escape character.
    liftable : list
        The slots that a parameter can replace without changing a type or name: those in conditions, limits
        and stored values. An output would no longer match its copy in GROUP BY.
    """

    def __init__(
        self,
        text: str,
        tree: Node,
        binder: Expressions,
        *,
        is_explain: bool,
        is_locking: bool,
        is_analyze: bool = False,
    ) -> None:
        self._text, self._tree, self._is_explain, self._is_locking = text, tree, is_explain, is_locking
        self._is_analyze = is_analyze
        inputs, keys = binder.inputs, set[int]()
        self._n_parameters, self.patterns = inputs.n_parameters, list[int]()
        slots, fixed = dict[Node, None](), {-1, *inputs.pinned}
        pending, budget = [(tree, False)], min(_NODES_MIN + _NODES_PER_BOUND * binder.size, NODES_MAX)
        while pending:
            node, is_liftable = pending.pop()
            if not (budget := budget - 1):
                raise PostgresError(
                    "54001", "the statement is too complex", hint="Split it, or use a subquery."
                )
            if (key := node.key) == "slot":
                slots[node] = None
                fixed.add(-1 if is_liftable else node.start)
            elif key == "placeholder":
                keys.add(node.value)
            elif key != "column":
                if key == "exists" and (limit := node.this.args.get("limit")):
                    fixed.update(each.start for each in limit.walk())  # The planner drops it by its value.
                if self._has_pattern(node):
                    self.patterns.append(node.expression.value)
                for name, value in node.args.items():
                    inner = is_liftable
                    if key in WRITES:
                        inner = name != "returning"
                    elif key in ("select", "join"):
                        inner = name in _FILTERS
                    if type(value) is Node:
                        pending.append((value, inner))
                    elif type(value) is list:
                        pending += [(each, inner) for each in value]
        self.keys = tuple(sorted(keys))
        # Rendering reports an invalid literal while the statement is bound.
        self._rendered = {each: rendered(each) for each in reversed(slots)}
        fixed.update(each.start for each, node in self._rendered.items() if node.key != "literal")
        is_plain = not (inputs.n_parameters or inputs.derived or keys or is_explain)
        self.liftable = [each for each in self._rendered if each.start not in fixed] if is_plain else []

    def _has_pattern(self, node: Node) -> bool:
        if not (escape := node.args.get("escape")) or node.expression.key != "placeholder":
            return False
        return bool(escape.value == "\\" and node.expression.value < self._n_parameters)

    def statement(self, *, is_lifted: bool = False, has_escapes: bool = True) -> Bound:
        """Return a statement for the executor. Without `has_escapes`, no pattern may have a backslash."""
        build = partial(self._parsed, self.liftable if is_lifted else [], has_escapes)
        return Bound(self._text, build, build)

    def _parsed(self, lifted: list[Node], has_escapes: bool) -> Parsed:
        nodes = self._rendered | {each: Node("placeholder", each.start, n) for n, each in enumerate(lifted)}
        tree = self._tree.filled(nodes.__getitem__)
        for node in () if has_escapes else filter(self._has_pattern, tree.walk()):
            del node.args["escape"]
        keys = self.keys or tuple(range(len(lifted)))
        return Parsed(
            self._text, tree, keys, self._is_explain, locks=self._is_locking, is_analyze=self._is_analyze
        )
