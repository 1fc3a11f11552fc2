"""The syntax tree of statements and expression strings.

A `Node` has a kind, its `key`, and named arguments. ``this`` is the first operand, ``expression`` the second,
and ``expressions`` a list. Nodes are built without parents, so a builder may use one in several places;
`Node.copy` makes a tree of the result.
"""

from collections.abc import Callable, Iterator, Sequence
from enum import Enum, auto
from typing import Any, NamedTuple

from msgspec import Struct

from crescando.errors import NotSupportedError, SqlError
from crescando.locking.modes import LockStrength as LockStrength

SET_OPERATIONS = ("union", "intersect", "except")
QUERIES = frozenset({"select", "values", "subquery", *SET_OPERATIONS})
GROUPINGS = {"tuple": "", "rollup": "ROLLUP ", "cube": "CUBE ", "groupingsets": "GROUPING SETS "}
"""The items of GROUP BY that list others, and the words before their parentheses."""

WRITES = frozenset({"insert", "update", "delete", "merge"})
DEFINITIONS = frozenset(
    {f"{verb} {kind}" for verb in ("create", "alter", "drop") for kind in ("table", "view", "index")}
    | {
        f"{verb} {kind}"
        for verb in ("create", "alter", "drop")
        for kind in ("schema", "database", "type", "domain", "sequence")
    }
    | {
        "truncate",
        "lock table",
        "comment",
        "set access",
        "set comment",
        "owner",
        "create extension",
        "drop extension",
        "analyze",
        "vacuum",
        "reindex",
        "pragma",
    }
)
"""DDL and the utility statements of scripts. The query of a table or view is their ``expression``."""

COMPARISONS = {"eq": "=", "neq": "<>", "lt": "<", "lte": "<=", "gt": ">", "gte": ">="}
BINARY = {**COMPARISONS, "add": "+", "sub": "-", "mul": "*", "div": "/", "mod": "%", "dpipe": "||"}
"""The symbol of each kind of operator."""

COMPARISON_SYMBOLS = frozenset(COMPARISONS.values())
OPERATOR_KEYS = {symbol: key for key, symbol in BINARY.items()}

ONE_VALUE = "evaluated_once"
"""In a stored view, the calls ``evaluated_once(n, x)`` with one number in one query share a value of x."""

MERGE_ACTION = "merge_action"
"""The function that returns the action of a MERGE on a row, in its RETURNING list."""

BUILT_IN = "built in"
"""The `value` of a parsed call that cannot mean a function of a source."""

NODES_MAX = 1_000_000
"""Nodes in a copy. Only a builder that repeats operands can exceed the number of tokens."""


class Match(Enum):
    """The tables that have a row in the join of a MERGE. It is the `value` of a WHEN clause."""

    BOTH = auto()
    SOURCE_ONLY = auto()
    TARGET_ONLY = auto()


class RowLock(NamedTuple):
    """A locking clause, which is the `value` of its query. `wait` is empty, "nowait" or "skip locked"."""

    strength: LockStrength
    wait: str
    tables: tuple[str, ...]
    clauses: tuple[RowLock, ...] = ()
    """The clauses as written, if it is the `combined` form of several."""

    @property
    def sql(self) -> str:
        """The clause without its tables."""
        return f"FOR {self.strength.name.replace('_', ' ')} {self.wait.upper()}".rstrip()

    def written(self, quote: Callable[[str], str]) -> str:
        """Return all its clauses with their tables."""
        words = []
        for each in self.clauses or [self]:
            words.append(each._replace(wait="").sql)
            if each.tables:
                words.append(f"OF {', '.join(map(quote, each.tables))}")
            if each.wait:
                words.append(each.wait.upper())
        return " ".join(words)

    @staticmethod
    def combined(clauses: Sequence[RowLock]) -> RowLock:
        """Return the strongest lock of several clauses, on all their tables. NOWAIT overrides SKIP LOCKED."""
        waits = {each.wait for each in clauses}
        are_named = all(each.tables for each in clauses)
        return RowLock(
            max(each.strength for each in clauses),
            "nowait" if "nowait" in waits else max(waits),
            tuple(name for each in clauses for name in each.tables) if are_named else (),
            tuple(clauses),
        )

    def of(self, label: str) -> RowLock | None:
        """Return the lock of an item of FROM, if a clause applies to it."""
        found = [
            x for x in self.clauses or [self] if not x.tables or label.lower() in map(str.lower, x.tables)
        ]
        return RowLock.combined(found)._replace(tables=(), clauses=()) if found else None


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
        if (value := self.args.get(argument)) is None:
            return ""
        if type(value) is Node:
            value = "*" if value.key == "star" else value.args.get("this")
            value = value.this if type(value) is Node and value.key == "identifier" else value
        return value if isinstance(value, str) else ""

    @property
    def name(self) -> str:
        """The name of an identifier, column, table, alias or function."""
        value = self.args.get("this")
        if type(value) is Node and value.key == "identifier":
            value = value.args["this"]
        return value if type(value) is str else self.text("this")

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

    @property
    def is_comma(self) -> bool:
        """Whether a join is written as a comma, which binds less tightly than JOIN."""
        return not any(value for name, value in self.args.items() if name != "this")

    @property
    def holds_query(self) -> bool:
        """Whether parentheses in FROM enclose a query, and not a join."""
        inner: Node = self.this
        if inner.key != "subquery":
            return inner.key in QUERIES
        return not inner.alias and "joins" not in inner.args and inner.holds_query

    def unalias(self) -> Node:
        """Return an output without its alias."""
        return self.this if self.key == "alias" else self

    def unnest(self) -> Node:
        """Return an expression without its parentheses."""
        node = self
        while node.key == "paren":
            node = node.this
        return node

    def conjuncts(self) -> list[Node]:
        """Return the conditions that AND connects at any depth, without their parentheses."""
        node = self.unnest()
        return [x for each in node.expressions for x in each.conjuncts()] if node.key == "and" else [node]

    def parts(self) -> set[Node]:
        """Return the nodes of a bound tree, in which `walk` could visit one exponentially often."""
        seen, pending = {self}, [self]
        while pending:
            for value in pending.pop().args.values():
                for each in value if type(value) is list else (value,):
                    if type(each) is Node and each not in seen:
                        seen.add(each)
                        pending.append(each)
        return seen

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
        root = _shallow_copy(self)
        root.args.update(replaced)
        return root._rebuilt(None)

    def filled(self, fill: Callable[[Node], Node]) -> Node:
        """Like `copy`, but replace each ``slot`` by the node that `fill` returns for it."""
        return _shallow_copy(self, fill)._rebuilt(fill)

    def _rebuilt(self, fill: Callable[[Node], Node] | None) -> Node:
        pending, budget = [self], NODES_MAX
        for node in pending:  # The loop also visits what it appends.
            args = node.args
            for name, value in args.items():
                if type(value) is Node:
                    args[name] = value = _shallow_copy(value, fill)
                    value.parent, value.arg_key = node, name
                    pending.append(value)
                elif type(value) is list:
                    args[name] = value = [_shallow_copy(each, fill) for each in value]
                    for child in value:
                        child.parent, child.arg_key = node, name
                    pending += value
            if not (budget := budget - 1):
                raise SqlError("the statement is too complex; split it, or use a subquery", sqlstate="54001")
        return self

    def equals(self, other: Node) -> bool:
        """Return whether two trees are the same, apart from their offsets."""
        pending: list[tuple[Any, Any]] = [(self, other)]
        while pending:
            a, b = pending.pop()
            if a is b:
                continue
            if type(a) is Node and type(b) is Node and a.key == b.key and a.args.keys() == b.args.keys():
                pending += (a.value, b.value), *((a.args[name], b.args[name]) for name in a.args)
            elif type(a) is list and type(b) is list and len(a) == len(b):
                pending += zip(a, b, strict=True)
            elif type(a) is not type(b) or a != b:
                return False
        return True


def _shallow_copy(node: Node, fill: Callable[[Node], Node] | None = None) -> Node:
    if fill is not None and node.key == "slot":
        node = fill(node)
    new = object.__new__(Node)  # The constructor would copy the arguments twice.
    new.key, new.start, new.value, new.args = node.key, node.start, node.value, node.args.copy()
    new.parent, new.arg_key, new.source = None, "", node.source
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


def function(name: str, *arguments: Node, **clauses: Any) -> Node:
    """Return a call."""
    return Node("function", this=name, expressions=list(arguments), **clauses)


def binary(left: Node, symbol: str, right: Node) -> Node:
    """Return a comparison, an arithmetic operation or a concatenation."""
    return Node(OPERATOR_KEYS[symbol], -1, symbol, this=left, expression=right)


def connected(word: str, tests: Sequence[Node]) -> Node:
    """Join one or more conditions with ``and`` or ``or``."""
    return Node(word, expressions=list(tests)) if len(tests) > 1 else tests[0]


def table_alias(name: str, columns: Sequence[str] = ()) -> Node:
    """Return the alias of a FROM item."""
    return Node("tablealias", this=identifier(name), columns=list(map(identifier, columns)))


class _TreeOwner:
    """Clears the parents of a tree when it is dropped."""

    def __init__(self, tree: Node) -> None:
        self._tree = tree

    def __del__(self) -> None:
        nodes = [self._tree]
        for node in nodes:  # The loop also visits what it appends.
            node.parent = None
            for value in node.args.values():
                if type(value) is Node:
                    nodes.append(value)
                elif type(value) is list:
                    nodes += value


class Parsed(Struct):
    """A parsed statement or expression string."""

    text: str
    tree: Any
    """A `Node`."""
    keys: tuple[int | str, ...]
    """The positions or names of the parameters."""
    is_explain: bool = False
    locks: bool = False
    """Whether it has a `RowLock` at any depth."""
    source: Any = None
    """The `Bound` statement that has built the tree, unless `text` is in the store's grammar."""
    is_analyze: bool = False
    """Whether its EXPLAIN also executes it."""
    is_verbose: bool = False
    """Whether its EXPLAIN lists the instructions of programs."""
    _owner: _TreeOwner | None = None

    def own_tree(self) -> None:
        """Free the tree with this object. Its cycles would otherwise wait for a full garbage collection."""
        self._owner = self._owner or _TreeOwner(self.tree)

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
