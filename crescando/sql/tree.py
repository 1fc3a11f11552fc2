"""The syntax tree of statements and expression strings.

A `Node` has a kind, its `key`, and named arguments. ``this`` is the first operand, ``expression`` the second,
and ``expressions`` a list. Nodes are built without parents, so a builder may use one in several places;
`Node.copy` makes a tree of the result.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Sequence
from dataclasses import dataclass
from typing import Any

from crescando.errors import NotSupportedError, SqlError

QUERIES = frozenset({"select", "values", "subquery", "union", "intersect", "except"})
WRITES = frozenset({"insert", "update", "delete"})
DEFINITIONS = frozenset(
    {f"{verb} {kind}" for verb in ("create", "alter", "drop") for kind in ("table", "view", "index")}
    | {"truncate", "comment", "owner", "analyze", "vacuum", "reindex", "set", "pragma"}
)
"""DDL and the utility statements of scripts. The query of a table or view is their ``expression``."""

COMPARISONS = {"eq": "=", "neq": "<>", "lt": "<", "lte": "<=", "gt": ">", "gte": ">="}
BINARY = {**COMPARISONS, "add": "+", "sub": "-", "mul": "*", "div": "/", "mod": "%", "dpipe": "||"}
"""The symbol of each kind of operator."""

NODES_MAX = 1_000_000
"""Nodes in a copy. Only a builder that repeats operands can exceed the number of tokens."""


class Node:
    """A node. Its arguments are nodes, lists of nodes, strings or flags; one that is absent reads as None.

    Attributes
    ----------
    start : int
        The offset of its first or most telling token, or -1.
    value : object
        What a leaf stands for: the constant of a ``literal``, the key of a ``placeholder``, and so on.
    source : str
        For an item of a SELECT or RETURNING list, how it was written.
    parent, arg_key
        In a tree, the node that has it as an argument, and the name of that argument.
    """

    __slots__ = ("arg_key", "args", "key", "parent", "source", "start", "value")

    def __init__(self, key: str, start: int = -1, value: Any = None, /, **args: Any) -> None:
        self.key, self.start, self.value, self.args = key, start, value, args
        self.parent: Any = None
        self.arg_key = self.source = ""

    def __repr__(self) -> str:
        shown = [f"{name}={value!r}" for name, value in self.args.items() if value]
        return f"{self.key}({', '.join(shown if self.value is None else [repr(self.value), *shown])})"

    @property
    def this(self) -> Any:
        """The first operand."""
        return self.args.get("this")

    @property
    def expression(self) -> Any:
        """The second operand."""
        return self.args.get("expression")

    @property
    def expressions(self) -> Sequence[Node]:
        """The list of operands."""
        return self.args.get("expressions") or ()

    def text(self, argument: str) -> str:
        """Return an argument that is a string or a name, or else an empty string."""
        value = self.args.get(argument)
        if isinstance(value, Node):
            value = "*" if value.key == "star" else value.args.get("this")
            value = value.this if isinstance(value, Node) and value.key == "identifier" else value
        return value if isinstance(value, str) else ""

    @property
    def name(self) -> str:
        """The name of an identifier, column, table, alias or function."""
        return self.text("this")

    @property
    def table(self) -> str:
        """The qualifier of a column."""
        return self.text("table")

    @property
    def db(self) -> str:
        """The schema of a table or column."""
        return self.text("db")

    @property
    def alias(self) -> str:
        """The alias of an output or FROM item."""
        return self.text("alias")

    @property
    def quoted(self) -> bool:
        """Whether an identifier matches only its exact spelling."""
        return bool(self.args.get("quoted"))

    @property
    def columns(self) -> Sequence[Node]:
        """The column names of a table alias."""
        return self.args.get("columns") or ()

    @property
    def is_star(self) -> bool:
        """Whether this is ``*`` or ``table.*``."""
        return self.key == "star" or (self.key == "column" and self.this.key == "star")

    def unalias(self) -> Node:
        """Return an output without its alias."""
        return self.this if self.key == "alias" else self

    def unnest(self) -> Node:
        """Return an expression without its parentheses."""
        node = self
        while node.key == "paren":
            node = node.this
        return node

    def walk(self, prune: Callable[[Node], bool] | None = None) -> Iterator[Node]:
        """Yield this node and those below it, in the order of their arguments; `prune` skips children."""
        pending = [self]
        while pending:
            yield (node := pending.pop())
            if prune is None or not prune(node):
                for value in reversed(node.args.values()):
                    if type(value) is Node:
                        pending.append(value)
                    elif type(value) is list:
                        pending += reversed(value)

    def linked(self) -> Node:
        """Set the parents below a node whose descendants each occur once, and return it."""
        pending = [self]
        while pending:
            node = pending.pop()
            for name, value in node.args.items():
                for child in value if type(value) is list else (value,) if type(value) is Node else ():
                    child.parent, child.arg_key = node, name
                    pending.append(child)
        return self

    def copy(self, **replaced: Any) -> Node:
        """Return a tree that shares no node with this one, in which `replaced` overrides arguments."""
        root = _alike(self)
        root.args.update(replaced)
        pending, budget = [root], NODES_MAX
        while pending:
            node = pending.pop()
            args = node.args
            for name, value in args.items():
                if type(value) is Node:
                    args[name] = value = _alike(value)
                    value.parent, value.arg_key = node, name
                    pending.append(value)
                elif type(value) is list:
                    args[name] = value = list(map(_alike, value))
                    for child in value:
                        child.parent, child.arg_key = node, name
                    pending += value
            if not (budget := budget - 1):
                raise SqlError("the statement is too complex; split it, or use a subquery", sqlstate="54001")
        return root


def _alike(node: Node) -> Node:
    new = Node(node.key, node.start, node.value, **node.args)
    new.source = node.source
    return new


def identifier(name: str) -> Node:
    """Return a name that matches exactly."""
    return Node("identifier", this=name, quoted=True)


def column(table: str, name: str) -> Node:
    """Return a column reference, which is unqualified if `table` is empty."""
    return Node("column", this=identifier(name), table=identifier(table) if table else None)


def literal(value: object) -> Node:
    """Return a constant."""
    return Node("null") if value is None else Node("literal", -1, value)


def table_alias(name: str, columns: Sequence[str] = ()) -> Node:
    """Return the alias of a FROM item."""
    return Node("tablealias", this=identifier(name), columns=list(map(identifier, columns)))


@dataclass(frozen=True, slots=True)
class Parsed:
    """A parsed statement or expression string."""

    text: str
    tree: Any
    """A `Node`."""
    keys: tuple[int | str, ...]
    """The positions or names of the parameters."""
    is_explain: bool = False
    locks: bool = False
    """Whether it has FOR UPDATE or FOR SHARE, which are not part of the tree."""

    def error(self, node: Node | None, message: str, sqlstate: str = "42601") -> SqlError:
        """Return an error with a caret at `node`."""
        return SqlError(message, self.text, start_of(node), sqlstate)

    def unsupported(self, node: Node | None, message: str) -> NotSupportedError:
        """Return the error for a missing feature, with a caret at `node`."""
        return NotSupportedError(message, self.text, start_of(node))


def start_of(node: Node | None) -> int:
    """Return the offset at which a node begins, or else the nearest node above it."""
    while node is not None:
        if starts := [each.start for each in node.walk() if each.start >= 0]:
            return min(starts)
        node = node.parent
    return 0
