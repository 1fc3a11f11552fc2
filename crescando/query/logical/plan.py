"""The nodes of a logical plan.

An expression is an `Expr` whose columns are all `Reference` objects. An executor replaces those with its own
operands through `substituted`. Types can depend on the values of parameters, so the expression binder
assigns them afterwards. The uses of a view or WITH query share its plan, which nothing may change.
"""

from __future__ import annotations

from collections.abc import Callable, Sequence
from typing import NamedTuple

from msgspec import Struct

from crescando.client.expressions.exact import fold
from crescando.client.expressions.expression import (
    Call,
    ColumnName,
    Expr,
    InList,
    Literal,
    Ordering,
    connect,
    identity_of,
)
from crescando.schema import TableSchema
from crescando.sql.tree import Node, Parsed


# Operands.
class Field(Struct, eq=False):
    """A column of a FROM item. Items are numbered in the order in which they are bound."""

    name: str
    label: str | None
    """The name of its item; None for a column that a full join has merged."""
    item: int
    definition: Output | None = None

    def __repr__(self) -> str:
        return f"{self.name}@{id(self)}"


class Output(Struct, eq=False):
    """An item of a SELECT or RETURNING list, or one column of ``*``."""

    name: str
    term: Expr
    node: Node

    def __repr__(self) -> str:
        return f"{self.name}@{id(self)}"


class Frame(NamedTuple):
    """The frame of a window. Each bound is an optional offset and its keywords."""

    unit: str
    bounds: Sequence[tuple[Expr | None, str]]
    exclusion: str


class Window(NamedTuple):
    """An OVER clause, with the clauses of the named windows that it extends."""

    partition: Sequence[Expr]
    order: Sequence[Ordering]
    frame: Frame | None


class Aggregate(Struct, eq=False):
    """A call of an aggregate or window function. The sort key of WITHIN GROUP is its first argument."""

    name: str
    arguments: Sequence[Expr]
    is_distinct: bool
    filter: Expr | None
    order: Sequence[Ordering]
    within: Sequence[Ordering]
    window: Window | None
    ignores_nulls: bool


class Invocation(Struct, eq=False):
    """A call of a routine, a clock, ``unnest``, or a function that draws values or uses a sequence."""

    name: str
    arguments: Sequence[Expr] = ()


class Subquery(Struct, eq=False):
    """A query in an expression. `form` is VALUE, ARRAY, EXISTS, IN, or a comparison with ANY or ALL."""

    form: str
    query: Query
    tested: Sequence[Expr] = ()

    def __repr__(self) -> str:
        return f"{self.form}@{id(self)}"


Operand = Field | Output | Aggregate | Invocation | Subquery


class Reference(ColumnName):
    """A use of an operand. One that an expression repeats, as BETWEEN does, is still a single use."""

    __slots__ = ("node", "target")

    def __init__(self, target: Operand, node: Node) -> None:
        self.name, self.target, self.node = "", target, node
        self.depth = self.size = 1

    def __repr__(self) -> str:
        return repr(self.target)


def meaning_of(output: Output) -> str:
    """Return a string that is equal for outputs with the same expression, also below a view."""
    items = []
    while True:
        match output.term:
            case Reference(target=Output() as inner):
                output = inner
            case Reference(target=Field(item=item, definition=Output() as inner)):
                items.append(item)
                output = inner
            case term:
                return f"{items} {identity_of(term)}"


def substituted(term: Expr, replace: Callable[[Reference], Expr]) -> Expr:
    """Return an expression as if the replacement of each reference had been written in its place."""
    if type(term) is Reference:
        return replace(term)
    if type(term) is InList:
        return InList(substituted(term.term, replace), term.values)
    if type(term) is not Call:
        return term
    op, args = term.op, [substituted(each, replace) for each in term.args]
    if op in ("and", "or"):
        return connect(op, *args)
    match args:
        case [Literal() as operand] if op == "neg":
            return -operand
        case [Literal(value=a), Literal(value=b)] if (folded := fold(op, a, b)) is not None:
            return Literal(folded)
    return Call(op, tuple(args), term.target)


# The items of FROM.
class Table(Struct, eq=False):
    """A stored or system table, or a view."""

    fields: Sequence[Field]
    schema: TableSchema
    columns: Sequence[str]
    """The column behind each field."""
    n_aliases: int
    """The number of fields that an alias has named by their position."""
    query: Query | None = None
    """That of a view, unless views count as tables."""
    relation: Node | None = None
    """For a server's relation, the node that has the parameter of its session."""


class CommonTable(Struct, eq=False):
    """A WITH query. A recursive one has a `SetOperation` of its start and its step."""

    names: Sequence[str]
    query: Query
    is_materialized: bool | None
    is_recursive: bool = False
    is_used: bool = False


class Derived(Struct, eq=False):
    """A subquery, or a use of a WITH query."""

    fields: Sequence[Field]
    query: Query
    common: CommonTable | None = None
    is_lateral: bool = False


class Series(Struct, eq=False):
    """A call of ``generate_series``."""

    fields: Sequence[Field]
    bounds: Sequence[Expr]


COMMA = ","
"""The side of a join that is written as a comma, which binds less tightly than the others."""


class Join(Struct, eq=False):
    """Joins an item to those before it. `side` is INNER, LEFT, RIGHT, FULL or `COMMA`."""

    item: Source
    side: str
    on: Expr | None = None
    using: Sequence[tuple[Field, Field, Field]] = ()
    """The left, the right and the merged column of each name."""
    is_natural: bool = False


class Joins(Struct, eq=False):
    """Several items."""

    first: Source
    joins: Sequence[Join]


Source = Table | Derived | Series | Joins


# Queries.
class Query(Struct, eq=False, kw_only=True):
    """What all queries have. Only a `Select` or an `Enclosed` has clauses."""

    parsed: Parsed
    """The statement or view that contains it."""
    node: Node
    names: Sequence[str]
    outer: Sequence[Reference] = ()
    """Its uses of the columns of enclosing queries, at any depth."""
    common: Sequence[CommonTable] = ()
    may_recurse: bool = False
    order: Sequence[Ordering] = ()
    limit: Expr | None = None
    offset: Expr | None = None

    @property
    def has_tail(self) -> bool:
        """Whether it has ORDER BY, LIMIT or OFFSET."""
        return bool(self.order) or self.limit is not None or self.offset is not None


class GroupingSet(NamedTuple):
    """An item of GROUP BY that lists others. `kind` is a key of `tree.GROUPINGS`."""

    kind: str
    items: Sequence[Expr | GroupingSet]


class Select(Query, eq=False):
    """A SELECT. A key that names an output, or gives its position, refers to that `Output`."""

    source: Source | None
    outputs: Sequence[Output]
    distinct: Sequence[Expr] | None = None
    """The keys of DISTINCT ON, which are none for plain DISTINCT."""
    where: Expr | None = None
    group: Sequence[Expr | GroupingSet] | None = None
    """Empty for GROUP BY ALL."""
    having: Expr | None = None
    qualify: Expr | None = None
    has_aggregates: bool = False
    has_subqueries: bool = False


class SetOperation(Query, eq=False):
    """A chain of operators such as UNION ALL, which apply from left to right."""

    operands: Sequence[Query]
    operators: Sequence[str]


class Values(Query, eq=False):
    """A list of rows."""

    rows: Sequence[Sequence[Expr]]


class Enclosed(Query, eq=False):
    """A query in parentheses, or the clauses around one that is not a SELECT."""

    source: Derived
    outputs: Sequence[Output]
