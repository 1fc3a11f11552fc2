"""The operators of a logical plan, and the columns that connect them.

A column is an object that one operator defines; its name is only a label. An expression is an `Expr` whose
columns are all `Reference` objects, which an executor replaces with its own operands through `substituted`.
`query.typer` gives each column its type. Operators are immutable: a rewrite gives a `Query` a new root.
"""

from collections.abc import Callable, Iterable, Mapping, Sequence
from typing import Any, ClassVar, NamedTuple, Protocol, Self

from msgspec import Struct
from msgspec.structs import replace

from crescando.compute.statement.shape import Column as ColumnValues
from crescando.errors import NotSupportedError, SqlError
from crescando.expressions.exact import fold
from crescando.expressions.expression import (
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
from crescando.sql.aggregates import SIGNATURES, AggregateSignature
from crescando.sql.routines import Routine
from crescando.sql.tree import RowLock


class Location(Protocol):
    """A place in a statement or view. This is all that a plan keeps of the syntax."""

    def error(self, message: str, sqlstate: str = "42601") -> SqlError:
        """Return an error with a caret here."""

    def unsupported(self, message: str) -> NotSupportedError:
        """Return the error for a missing feature, with a caret here."""


# Operands.
class Field(Struct, eq=False):
    """A column of a leaf operator, its *item*. Items are numbered in the order in which they are bound."""

    name: str
    label: str | None
    """The name of its item; None for a column that a full join has merged."""
    item: int
    definition: Output | None = None

    def __repr__(self) -> str:
        return f"{self.name}@{id(self)}"


class Output(Struct, eq=False):
    """A column of a `Project`. To the operators below that, it stands for its expression."""

    name: str
    term: Expr
    location: Location

    def __repr__(self) -> str:
        return f"{self.name}@{id(self)}"


_BOUNDS = "UNBOUNDED PRECEDING", "PRECEDING", "CURRENT ROW", "FOLLOWING", "UNBOUNDED FOLLOWING"


class WindowFrame(NamedTuple):
    """The frame of a window. Each bound is an optional offset and its keywords."""

    unit: str
    bounds: Sequence[tuple[Expr | None, str]]
    exclusion: str
    follows_calendar: bool = False
    """Whether its offsets are the same for all rows, but have months or the days of a time zone.

    A later row can then have an earlier bound: a month before both March 30, 23:00 and March 31, 01:00 is
    February 28. As in PostgreSQL, such a frame never moves backward.
    """
    has_signed_offsets: bool = False
    """Whether its offsets are the lengths of valid intervals in a time zone, which can be negative."""

    @property
    def has_valid_bounds(self) -> bool:
        """Whether the keywords of its bounds are in a possible order."""
        (_, start), (_, end) = self.bounds
        return start in _BOUNDS[:-1] and end in _BOUNDS[max(_BOUNDS.index(start), 1) :]


class Over(NamedTuple):
    """An OVER clause, with the clauses of the named windows that it extends."""

    partition: Sequence[Expr]
    order: Sequence[Ordering]
    frame: WindowFrame | None


class Aggregation(Struct, eq=False):
    """A column of a `GroupBy` or a `Window`. The sort key of WITHIN GROUP is its first argument."""

    name: str
    arguments: Sequence[Expr]
    is_distinct: bool
    filter: Expr | None
    order: Sequence[Ordering]
    within: Sequence[Ordering]
    window: Over | None
    ignores_nulls: bool

    @property
    def signature(self) -> AggregateSignature:
        """The declaration of its function."""
        return SIGNATURES[self.name]


class Invocation(Struct, eq=False):
    """A call of a routine, a clock, ``unnest``, or a function that draws values or uses a sequence."""

    name: str
    arguments: Sequence[Expr] = ()
    routine: Routine | None = None
    """The function of a routine or a sequence call. The `name` of the former is "routine"."""
    session: int | str | None = None
    """The parameter that has the routine's session."""
    call_site: int = -1
    """Equal for the copies of one sequence call, which take a single value."""
    refusal: str = ""
    """The error for a call that DuckDB would make for the wrong rows, or in the wrong order."""

    def __repr__(self) -> str:
        return f"{self.routine.name if self.routine else self.name}{list(self.arguments)}"


class Subquery(Struct, eq=False):
    """A query in an expression. `form` is VALUE, ARRAY, EXISTS, IN, or a comparison with ANY or ALL."""

    form: str
    query: Query
    tested: Sequence[Expr] = ()

    def __repr__(self) -> str:
        """Copies of a subquery that tests nothing are equal, as in an output and its key of GROUP BY."""
        return f"{self.form}@{id(self if self.tested else self.query)}"


Operand = Field | Output | Aggregation | Invocation | Subquery


class Reference(ColumnName):
    """A use of an operand. One that an expression repeats, as BETWEEN does, is still a single use."""

    __slots__ = ("location", "target")

    def __init__(self, target: Operand, location: Location) -> None:
        self.name, self.target, self.location = "", target, location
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


def substituted(term: Expr, replacement: Callable[[Reference], Expr]) -> Expr:
    """Return an expression as if the replacement of each reference had been written in its place."""
    if type(term) is Reference:
        return replacement(term)
    if type(term) is InList:
        return InList(substituted(term.term, replacement), term.values)
    if type(term) is not Call:
        return term
    op, args = term.op, [substituted(each, replacement) for each in term.args]
    if op in ("and", "or"):
        return connect(op, *args)
    match args:
        case [Literal() as operand] if op == "neg":
            return -operand
        case [Literal(value=a), Literal(value=b)] if (folded := fold(op, a, b)) is not None:
            return Literal(folded)
    return Call(op, tuple(args), term.target)


def arguments(operand: Operand) -> Sequence[Expr]:
    """Return the expressions that an operand evaluates in its own query."""
    if isinstance(operand, Field):
        return []
    if isinstance(operand, Invocation):
        return operand.arguments
    if isinstance(operand, Subquery):
        return [*operand.tested, *operand.query.outer]
    if isinstance(operand, Output):
        return [operand.term]
    found = [*operand.arguments, operand.filter, *(each.term for each in operand.order)]
    if window := operand.window:
        found += [*window.partition, *(each.term for each in window.order)]
        if window.frame:
            found += (offset for offset, _ in window.frame.bounds)
    return [each for each in found if each is not None]


def operands(expressions: Iterable[Expr]) -> list[Operand]:
    """Return the operands of expressions, with those of their `arguments`."""
    found: dict[Operand, None] = {}
    pending = [*expressions][::-1]
    while pending:
        term = pending.pop()
        if type(term) is Reference:
            if (target := term.target) not in found:
                found[target] = None
                if type(target) is not Field:
                    pending += arguments(target)[::-1]
        elif type(term) is Call:
            pending += term.args[::-1]
        else:
            pending += term.children()[::-1]
    return list(found)


class GroupingSet(NamedTuple):
    """A key of a `GroupBy` that lists others. `kind` is a key of `tree.GROUPINGS`."""

    kind: str
    items: Sequence[Expr | GroupingSet]


def group_keys(items: Sequence[Expr | GroupingSet]) -> list[Expr]:
    """Return the expressions of all grouping sets."""
    keys = []
    for each in items:
        keys += group_keys(each.items) if isinstance(each, GroupingSet) else [each]
    return keys


# Operators.
class Operator(Struct, eq=False, frozen=True):
    """Produces rows."""

    n_inputs: ClassVar[int] = 0
    """For traversals, since `isinstance` is slow for a class with a metaclass."""

    def columns(self) -> Sequence[Field | Output]:
        """Return the columns of its rows, without those that a `GroupBy` or a `Window` adds."""
        raise NotImplementedError

    def terms(self) -> Sequence[Expr]:
        """Return its own expressions."""
        return ()


class Leaf(Operator, frozen=True):
    """An operator without an input in its own query."""

    fields: Sequence[Field]

    def columns(self) -> Sequence[Field]:
        return self.fields


class OneRow(Leaf, frozen=True):
    """The input of a query without tables. It has no fields."""


class Scan(Leaf, frozen=True):
    """Reads a stored or system table, or a view that counts as a table."""

    schema: TableSchema
    names: Sequence[str]
    """The table's column behind each field."""
    n_aliases: int = 0
    """The number of fields that an alias has named by their position."""
    is_served: bool = False
    """Whether a server supplies the rows."""
    session: int | str | None = None
    """The parameter that has that server's session."""
    rows: Mapping[str, ColumnValues] | None = None
    """The rows of a table that exists only in this plan."""


class CommonTable(Struct, eq=False):
    """A WITH query. A recursive one has a `SetOperation` of its start and its step."""

    names: Sequence[str]
    query: Query
    is_materialized: bool | None
    is_recursive: bool = False
    is_used: bool = False


class SubqueryScan(Leaf, frozen=True):
    """Reads a subquery, a view or a WITH query. Each use has fields of its own, but they share the query."""

    query: Query
    positions: Sequence[int]
    """The query's column behind each field."""
    view: TableSchema | None = None
    n_aliases: int = 0
    """For a view, as in `Scan`."""
    common: CommonTable | None = None
    is_lateral: bool = False
    is_working_table: bool = False
    """Whether it is within the step of its recursive query, and so reads the rows of one iteration."""

    @classmethod
    def of(cls, query: Query, fields: Sequence[Field] | None = None) -> Self:
        """Return a scan of all columns of a query, by default as new fields."""
        fields = fields or [Field(name, "", 0) for name in query.names]
        return cls(fields, query, range(len(fields)))


class Series(Leaf, frozen=True):
    """A call of ``generate_series``."""

    bounds: Sequence[Expr]

    def terms(self) -> Sequence[Expr]:
        return self.bounds


class Values(Leaf, frozen=True):
    """A list of rows. It is the root of its query."""

    rows: Sequence[Sequence[Expr]]

    def terms(self) -> Sequence[Expr]:
        return [term for row in self.rows for term in row]


class SetOperation(Leaf, frozen=True):
    """Combines queries from left to right, by `operators` such as UNION ALL. It is the root of its query."""

    operands: Sequence[Query]
    operators: Sequence[str]


COMMA = ","
"""The side of a cross join in which the conditions of the right input can read the left one."""


class Merged(NamedTuple):
    """A column of USING in a full join, which has the value of whichever side is not NULL."""

    left: Field
    right: Field
    field: Field


class Join(Operator, frozen=True):
    """Joins leaves or other joins. `side` is INNER, LEFT, RIGHT, FULL or `COMMA`."""

    n_inputs: ClassVar[int] = 2
    left: Operator
    right: Operator
    side: str
    on: Expr | None = None
    merged: Sequence[Merged] = ()

    def columns(self) -> Sequence[Field | Output]:
        return [*self.left.columns(), *self.right.columns(), *(each.field for each in self.merged)]

    def terms(self) -> Sequence[Expr]:
        return [] if self.on is None else [self.on]


class Unary(Operator, frozen=True):
    """An operator with one input."""

    n_inputs: ClassVar[int] = 1
    input: Operator

    def columns(self) -> Sequence[Field | Output]:
        return self.input.columns()


class Filter(Unary, frozen=True):
    """Keeps the rows for which a condition is true."""

    condition: Expr
    location: Location

    def terms(self) -> Sequence[Expr]:
        return [self.condition]


class GroupBy(Unary, frozen=True):
    """Returns one row per group. The operators above it can use its keys and its calls."""

    keys: Sequence[Expr | GroupingSet]
    calls: Sequence[Aggregation]
    location: Location
    infers_keys: bool = False
    """Whether the keys are the outputs without aggregates, as in GROUP BY ALL."""

    def terms(self) -> Sequence[Expr]:
        return group_keys(self.keys)

    @property
    def has_keys(self) -> bool:
        """Whether it has a GROUP BY clause."""
        return bool(self.keys) or self.infers_keys

    @property
    def sets(self) -> list[GroupingSet]:
        """The keys that are grouping sets."""
        return [each for each in self.keys if isinstance(each, GroupingSet)]


class Window(Unary, frozen=True):
    """Adds the results of window functions to each row."""

    calls: Sequence[Aggregation]


class Project(Unary, frozen=True):
    """Computes a query's columns. The keys of a `Distinct` or `SortBy` above it can also use its input."""

    outputs: Sequence[Output]

    def columns(self) -> Sequence[Output]:
        return self.outputs

    def terms(self) -> Sequence[Expr]:
        return [each.term for each in self.outputs]


class Distinct(Unary, frozen=True):
    """Removes duplicate rows or, given keys, keeps the row of each key that the `SortBy` above puts first."""

    keys: Sequence[Expr] = ()

    def terms(self) -> Sequence[Expr]:
        return self.keys


class SortBy(Unary, frozen=True):
    """Orders the rows."""

    keys: Sequence[Ordering]
    location: Location

    def terms(self) -> Sequence[Expr]:
        return [each.term for each in self.keys]


class Limit(Unary, frozen=True):
    """Skips `offset` rows, and returns the next `count`. At least one of the two is given."""

    count: Expr | None
    offset: Expr | None
    count_location: Location
    offset_location: Location
    precedes_outputs: bool = False
    """Whether an output must not fail on the other rows, because a subquery had the limit or the sort."""

    def terms(self) -> Sequence[Expr]:
        return [each for each in (self.count, self.offset) if each is not None]


class With(Unary, frozen=True):
    """Defines WITH queries for its input."""

    tables: Sequence[CommonTable]
    may_recurse: bool = False


def operators(root: Operator) -> list[Operator]:
    """Return the operators of one query, each after its inputs, and from left to right."""
    found: list[Operator] = []
    pending = [root]
    while pending:
        operator: Any = pending.pop()
        while operator.n_inputs == 1:
            found.append(operator)
            operator = operator.input
        found.append(operator)
        if operator.n_inputs:
            pending += operator.left, operator.right
    return found[::-1]


# Queries.
_ROLES: Sequence[tuple[str, type[Unary], type[Operator]]] = (
    ("with_", With, Operator),
    ("limit", Limit, Operator),
    ("sort", SortBy, Operator),
    ("distinct", Distinct, Operator),
    ("project", Project, Operator),
    ("window_filter", Filter, Window),
    ("window", Window, Operator),
    ("group_filter", Filter, GroupBy),
    ("aggregate", GroupBy, Operator),
    ("row_filter", Filter, Operator),
)
"""The attributes of a `Pipeline` from the top, with the kinds of each operator and its input."""


class Pipeline:
    """Finds the operators of a query by their role, for the executors, which run them in one step.

    They must be stacked in this order; any other needs a `SubqueryScan` in between. Without a `project`,
    the `source` is another query, which is at most sorted and limited.
    """

    with_: With | None = None
    limit: Limit | None = None
    sort: SortBy | None = None
    distinct: Distinct | None = None
    project: Project | None = None
    window_filter: Filter | None = None
    window: Window | None = None
    group_filter: Filter | None = None
    aggregate: GroupBy | None = None
    row_filter: Filter | None = None

    def __init__(self, root: Operator) -> None:
        for role, kind, input_kind in _ROLES:
            if type(root) is kind and isinstance(root.input, input_kind):
                setattr(self, role, root)
                root = root.input
        if isinstance(root, Unary):
            raise TypeError(f"a {type(root).__name__} in this place needs a query of its own")
        self.source = root

    @property
    def outputs(self) -> Sequence[Output]:
        """The columns that it computes."""
        return self.project.outputs if self.project else ()

    @property
    def calls(self) -> list[Aggregation]:
        """Its aggregates and window functions."""
        return [call for each in (self.aggregate, self.window) if each for call in each.calls]

    @property
    def combines_rows(self) -> bool:
        """Whether a row of the result can depend on several rows of the source."""
        return bool(self.aggregate or self.window or self.distinct)

    @property
    def only_filters(self) -> bool:
        """Whether it does no more than join, filter and project."""
        return bool(self.project) and not (self.combines_rows or self.sort or self.limit or self.with_)


class Query(Struct, eq=False):
    """A subtree that is used as a whole: a statement, a subquery, a view or a WITH query."""

    root: Operator
    location: Location
    outer: Sequence[Reference] = ()
    """Its uses of the columns of enclosing queries, at any depth."""
    is_nested: bool = False
    """Whether it is only a part of its statement or view."""
    lock: RowLock | None = None
    negative_position: tuple[Location, str] | None = None
    """The error that a read reports for a key such as -1. DuckDB's path takes the key as a constant."""
    _pipeline: Pipeline | None = None
    _operators: Sequence[Operator] | None = None
    _operands: Sequence[Operand] | None = None

    def __repr__(self) -> str:
        return f"query@{id(self)}"

    def rewrite(self, root: Operator) -> None:
        """Replace the operators for all uses of the query."""
        if root is not self.root:
            self.root, self._pipeline, self._operators, self._operands = root, None, None, None

    def forget_operands(self) -> None:
        """Derive the `operands` again, because a subquery now uses other outer columns."""
        if self._operands and Subquery in map(type, self._operands):
            self._operands = None

    def with_root(self, root: Operator) -> Query:
        """Return a copy with other operators."""
        return replace(self, root=root, _pipeline=None, _operators=None, _operands=None)

    @property
    def names(self) -> list[str]:
        """The names of its columns."""
        return [each.name for each in self.root.columns()]

    @property
    def pipeline(self) -> Pipeline:
        """Its operators by role."""
        if self._pipeline is None:
            self._pipeline = Pipeline(self.root)
        return self._pipeline

    @property
    def operators(self) -> Sequence[Operator]:
        """Its own operators, each after its inputs."""
        if self._operators is None:
            self._operators = operators(self.root)
        return self._operators

    def terms(self) -> list[Expr]:
        """Return the expressions of its own operators."""
        found: list[Expr] = []
        for each in reversed(self.operators):
            found += each.terms()
        return found

    @property
    def operands(self) -> Sequence[Operand]:
        """The operands of its `terms`."""
        if self._operands is None:
            self._operands = operands(self.terms())
        return self._operands

    @property
    def subqueries(self) -> list[Subquery]:
        """The subqueries among its `operands`."""
        return [each for each in self.operands if type(each) is Subquery]
