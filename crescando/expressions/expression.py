"""Immutable expression trees, built with Python operators.

A tree holds names and constants; the binder resolves them against a schema. Building a tree evaluates
nothing, so constructs that need a truth value raise an error.
"""

import re
from collections.abc import Callable, Iterable, Sequence
from decimal import Decimal
from functools import partial, reduce
from typing import Any, ClassVar, NoReturn

from crescando.catalog.datatypes import TYPES
from crescando.catalog.datatypes.intervals import Interval
from crescando.common.dates import dt
from crescando.compute.expressions import case
from crescando.compute.functions import plugins
from crescando.compute.statement.functions import EXTRACT_FIELDS, TRUNC_UNITS
from crescando.engine.validate import NODES_MAX
from crescando.errors import PredicateError, TypeMismatchError
from crescando.schema import ColumnDef, DataType
from crescando.sql.constant import Constant, Numeral, UuidString, normalise

DEPTH_MAX = 150
"""A deeper tree raises `PredicateError`. Engines accept 200 levels, because the binder adds some."""

SIZE_MAX = NODES_MAX
"""Maximum nodes in a tree. Shared subtrees could otherwise make it exponentially large."""

INTERVAL = "interval_"
"""Prefix of interval calls such as ``interval_day``. A call named just ``interval_`` adds intervals."""

CLOCKS = frozenset({"current_date", "current_timestamp"})
"""The calls that SQL writes without parentheses. A column of the same name takes precedence."""

SQL = "sql "
"""Prefix of the calls that `sql_call` makes."""

Operand = Any
"""An `Expr`, or a Python or NumPy scalar that becomes a literal."""


class Expr:
    """An expression over the columns of one row, built from `col`, `lit` and `param`.

    Arithmetic and comparison operators build larger expressions. Combine predicates with ``&``, ``|`` and
    ``~``, with parentheses around each comparison. Python's ``and``, ``or``, ``not``, ``in`` and chained
    comparisons raise an error.

    Because ``==`` builds an expression, use `same_as` to compare two trees. Expressions hash by identity.
    """

    __slots__ = ("depth", "size")
    # Makes NumPy scalars defer to the reflected operators, such as __radd__.
    __array_ufunc__: ClassVar[None] = None

    depth: int
    size: int
    """The number of nodes in the tree. A shared subtree counts once per reference."""

    def children(self) -> tuple[Expr, ...]:
        """Return the direct operands."""
        return ()

    def same_as(self, other: Expr) -> bool:
        """Return whether two expressions have the same structure and exactly the same constants."""
        return type(self) is type(other) and identity_of(self) == identity_of(other)

    # Comparisons.
    def __eq__(self, other: Operand) -> Expr:  # type: ignore[override]
        return call("=", self, other)

    def __ne__(self, other: Operand) -> Expr:  # type: ignore[override]
        return call("<>", self, other)

    def __lt__(self, other: Operand) -> Expr:
        return call("<", self, other)

    def __le__(self, other: Operand) -> Expr:
        return call("<=", self, other)

    def __gt__(self, other: Operand) -> Expr:
        return call(">", self, other)

    def __ge__(self, other: Operand) -> Expr:
        return call(">=", self, other)

    __hash__ = object.__hash__

    # Logic.
    def __and__(self, other: Operand) -> Expr:
        return connect("and", self, other)

    def __rand__(self, other: Operand) -> Expr:
        return connect("and", other, self)

    def __or__(self, other: Operand) -> Expr:
        return connect("or", self, other)

    def __ror__(self, other: Operand) -> Expr:
        return connect("or", other, self)

    def __invert__(self) -> Expr:
        return call("not", self)

    def __bool__(self) -> NoReturn:
        raise PredicateError(
            "an expression has no truth value before it is evaluated: write & for 'and', | for 'or', "
            "~ for 'not', with parentheses around each comparison; .between(a, b) for a chained comparison; "
            "and .isin([...]) for 'in'",
            repr(self),
        )

    def __contains__(self, item: object) -> NoReturn:
        raise PredicateError("write .isin([...]) or .like('%text%') for 'in'", repr(self))

    __iter__: ClassVar[None] = None

    # Arithmetic.
    def __add__(self, other: Operand) -> Expr:
        return call("+", self, other)

    def __radd__(self, other: Operand) -> Expr:
        return call("+", other, self)

    def __sub__(self, other: Operand) -> Expr:
        return call("-", self, other)

    def __rsub__(self, other: Operand) -> Expr:
        return call("-", other, self)

    def __mul__(self, other: Operand) -> Expr:
        return call("*", self, other)

    def __rmul__(self, other: Operand) -> Expr:
        return call("*", other, self)

    def __truediv__(self, other: Operand) -> Expr:
        return call("truediv", self, other)

    def __rtruediv__(self, other: Operand) -> Expr:
        return call("truediv", other, self)

    def __floordiv__(self, other: Operand) -> Expr:
        return call("floordiv", self, other)

    def __rfloordiv__(self, other: Operand) -> Expr:
        return call("floordiv", other, self)

    def __mod__(self, other: Operand) -> Expr:
        return call("%", self, other)

    def __rmod__(self, other: Operand) -> Expr:
        return call("%", other, self)

    def __neg__(self) -> Expr:
        # A negative number is one constant: -2**63 fits int64 and 2**63 does not.
        if isinstance(self, Literal) and type(self.value) is Decimal:
            return Literal(self.value.copy_negate())  # Unary minus would round to the decimal precision.
        if isinstance(self, Literal) and type(self.value) in (int, float, Numeral):
            return Literal(-self.value)  # type: ignore[operator]
        return call("neg", self)

    def __pos__(self) -> Expr:
        return self

    def __abs__(self) -> Expr:
        return call("abs", self)

    def __round__(self, digits: int | None = None) -> Expr:
        return self.round(digits)

    def __pow__(self, exponent: Operand) -> Expr:
        return sql_function("power", self, exponent)

    # Predicates.
    def isin(self, values: Iterable[object] | Placeholder) -> Expr:
        """Test membership in a list of constants, like SQL's IN.

        Parameters
        ----------
        values : iterable or Expr
            Constants, or a `param` to be bound to a list. None means NULL. An empty list matches no row.
        """
        if isinstance(values, Placeholder):
            return InList(self, values)
        if isinstance(values, (str, bytes)) or not isinstance(values, Iterable):
            raise TypeMismatchError(
                f"isin() takes a list of values, not {values!r}; write isin([{values!r}])"
            )
        return InList(self, tuple(_list_item(value) for value in values))

    def between(self, low: Operand, high: Operand) -> Expr:
        """Test ``low <= self <= high``, both ends included."""
        return connect("and", call(">=", self, low), call("<=", self, high))

    def like(self, pattern: str | Expr, escape: str | None = None) -> Expr:
        """Match a pattern: ``%`` is any string and ``_`` any character, unless `escape` precedes it.

        The default escape character is the backslash. Pass an empty string for none.
        """
        return like_call("like", self, pattern, escape)

    def ilike(self, pattern: str | Expr, escape: str | None = None) -> Expr:
        """Match a pattern as `like` does, ignoring case."""
        return like_call("ilike", self, pattern, escape)

    def is_distinct_from(self, other: Operand) -> Expr:
        """Test inequality, treating NULL as an ordinary value."""
        return ~self.is_not_distinct_from(other)

    def is_not_distinct_from(self, other: Operand) -> Expr:
        """Test equality, treating NULL as an ordinary value."""
        return call("=", self, other).is_true() | (self.is_null() & lit(other).is_null())

    def is_null(self) -> Expr:
        """Test for NULL (``== None`` is unknown for every row, as in SQL)."""
        return call("is_null", self)

    def is_not_null(self) -> Expr:
        """Test that the value is not NULL."""
        return call("not", call("is_null", self))

    def is_true(self) -> Expr:
        """Test that a predicate is true; unknown yields false."""
        return call("is_true", self)

    def is_false(self) -> Expr:
        """Test that a predicate is false, not unknown."""
        return call("is_false", self)

    def is_unknown(self) -> Expr:
        """Test that a predicate is neither true nor false."""
        return call("is_unknown", self)

    # Functions.
    def cast(self, kind: DataType | str) -> Expr:
        """Convert to a `DataType`, or to the one of this name, as SQL's CAST does.

        Numbers are rounded. A value that does not fit causes an error for its row.
        """
        return Call(f"{SQL}cast:$1", (self,), data_type(kind))

    def engine_cast(self, kind: DataType) -> Expr:
        """Apply the engine's conversion, which truncates numbers. Plans and stored definitions use it.

        :meta private:
        """
        return Call("cast", (self,), kind)

    def lower(self) -> Expr:
        """Convert a string to lower case."""
        return call("lower", self)

    def upper(self) -> Expr:
        """Convert a string to upper case."""
        return call("upper", self)

    def length(self) -> Expr:
        """Return the number of code points in a string."""
        return call("length", self)

    def substr(self, start: Operand, length: Operand) -> Expr:
        """Return `length` characters from position `start`, counting from 1."""
        return call("substr", self, start, length)

    def concat(self, other: Operand) -> Expr:
        """Append a string, like SQL's ``||``: the result is NULL if either operand is."""
        return sql_call("concat", "$1 || $2", self, other)

    def floor(self) -> Expr:
        """Round down to a whole number."""
        return sql_function("floor", self)

    def round(self, digits: int | None = None) -> Expr:
        """Round to `digits` decimal places."""
        return sql_function("round", self, *(() if digits is None else (digits,)))

    def trunc(self, unit: str) -> Expr:
        """Truncate a date or timestamp to its year, quarter, month, week, day, hour, minute or second."""
        return sql_call(trunc_operator(unit), f"date_trunc('{unit.lower()}', $1)", self)

    def extract(self, unit: str) -> Expr:
        """Return a field: a unit of `trunc`, dow (0 is Sunday), isodow, doy, isoyear or epoch."""
        return sql_call(extract_operator(unit), f"extract({unit.lower()} FROM $1)", self)

    # Output.
    def alias(self, name: str) -> Aliased:
        """Name the expression as an output column."""
        return Aliased(self, name)

    def desc(self) -> Ordering:
        """Sort by this expression in descending order, NULLs first."""
        return Ordering(self, True)

    def asc(self) -> Ordering:
        """Sort by this expression in ascending order, NULLs last."""
        return Ordering(self, False)


def trunc_operator(unit: str) -> str:
    """Return the engine's operator that truncates to a unit, or raise `PredicateError`."""
    return f"trunc_{_unit(unit, TRUNC_UNITS)}"


def extract_operator(field: str) -> str:
    """Return the engine's operator that extracts a field, or raise `PredicateError`."""
    return f"extract_{_unit(field, EXTRACT_FIELDS)}"


def concatenation(*strings: Operand) -> Expr:
    """Join strings with the engine's ``||``."""
    return reduce(partial(call, "concat"), map(lit, strings))


def _unit(unit: str, known: tuple[str, ...]) -> str:
    if unit.lower() not in known:
        raise PredicateError(f"the unit {unit!r} is not one of {', '.join(known)}")
    return unit.lower()


class ColumnName(Expr):
    """A column, by name."""

    __slots__ = ("is_quoted", "name")

    def __init__(self, name: str, is_quoted: bool = False) -> None:
        if not isinstance(name, str):
            raise TypeMismatchError(f"a column name must be a str, not {name!r}")
        self.name = name
        self.is_quoted = is_quoted  # Only for error hints: the user may have meant a string.
        self.depth = self.size = 1

    def __repr__(self) -> str:
        return f"col({self.name!r})"


class Identifier(ColumnName):
    """An unquoted name, which matches a column in any case."""

    __slots__ = ()


class ResolvedColumn(ColumnName):
    """A column that a planner has found already, so that the binder needs no schema for it."""

    __slots__ = ("definition",)

    def __init__(self, definition: ColumnDef) -> None:
        self.name, self.is_quoted, self.definition = definition.name, False, definition
        self.depth = self.size = 1


def resolve(column: ColumnName, names: Sequence[str]) -> str:
    """Return the one of `names` that a column reference means, or its own name if none matches.

    Raises
    ------
    PredicateError
        If an unquoted name matches several, and none exactly.
    """
    name = column.name
    if not isinstance(column, Identifier) or name in names:
        return name
    if case.lower(name) not in case.lower("\0".join(names)):  # A catalog can have thousands.
        return name
    matches = [each for each in dict.fromkeys(names) if case.lower(each) == case.lower(name)]
    if len(matches) > 1:
        raise PredicateError(
            f"the name {name!r} is ambiguous; write {' or '.join(map(repr, matches))}", sqlstate="42702"
        )
    return matches[0] if matches else name


class Literal(Expr):
    """A constant."""

    __slots__ = ("value",)

    def __init__(self, value: object) -> None:
        self.value: Constant = normalise(value)
        self.depth = self.size = 1

    def __repr__(self) -> str:
        return repr(self.value)


class Placeholder(Expr):
    """A constant that is bound later, by position (from 0) or by name."""

    __slots__ = ("key",)

    def __init__(self, key: int | str) -> None:
        self.key = key
        self.depth = self.size = 1

    def __repr__(self) -> str:
        return f"param({self.key!r})"


class Call(Expr):
    """An operator or function with its arguments; `target` is the type of a cast."""

    __slots__ = ("args", "op", "target")

    def __init__(self, op: str, args: tuple[Expr, ...], target: DataType | None = None) -> None:
        self.op = op
        self.args = args
        self.target = target
        depth, size = 0, 1
        for arg in args:
            if arg.depth > depth:
                depth = arg.depth
            size += arg.size
        self._set_measures(depth + 1, size)

    def _set_measures(self, depth: int, size: int) -> None:
        if depth > DEPTH_MAX:
            raise PredicateError(
                f"an expression is nested more than {DEPTH_MAX} levels deep", sqlstate="54001"
            )
        if size > SIZE_MAX:
            raise PredicateError(
                f"an expression can have at most {SIZE_MAX} nodes; pass long lists to isin()",
                sqlstate="54001",
            )
        self.depth = depth
        self.size = size

    def children(self) -> tuple[Expr, ...]:
        return self.args

    def __repr__(self) -> str:
        name, template = sql_parts(self.op)
        if name in _INFIX:
            return f" {_INFIX[name]} ".join(_parenthesized(arg) for arg in self.args)
        if name in _PREFIX:
            return f"{_PREFIX[name]}{_parenthesized(self.args[0])}"
        if name == "cast" and self.target is not None:
            return f"{_parenthesized(self.args[0])}.cast({self.target.value!r})"
        if name in ("", "cast"):
            return _HOLE.sub(lambda hole: _parenthesized(self.args[int(hole[1]) - 1]), template).strip()
        return f"{plugins.name_of(name).removesuffix('()')}({', '.join(map(repr, self.args))})"


class InList(Expr):
    """A value's membership in a list of constants."""

    __slots__ = ("term", "values")

    def __init__(self, term: Expr, values: tuple[Constant | Placeholder, ...] | Placeholder) -> None:
        self.term = term
        self.values = values
        self.depth = 1 + term.depth
        self.size = 1 + term.size

    def children(self) -> tuple[Expr, ...]:
        return (self.term,)

    def __repr__(self) -> str:
        shown = repr(self.values) if isinstance(self.values, Placeholder) else repr(list(self.values))
        return f"{_parenthesized(self.term)}.isin({shown})"


class Aliased(Expr):
    """An output column: an expression and its name."""

    __slots__ = ("name", "term")

    def __init__(self, term: Expr, name: str) -> None:
        if not isinstance(name, str) or not name:
            raise PredicateError(f"an output column name must be a non-empty str, not {name!r}")
        self.term = term
        self.name = name
        self.depth = term.depth
        self.size = term.size

    def children(self) -> tuple[Expr, ...]:
        return (self.term,)

    def __repr__(self) -> str:
        return f"{_parenthesized(self.term)}.alias({self.name!r})"


class Ordering:
    """One item of ORDER BY."""

    __slots__ = ("are_nulls_first", "is_descending", "term")

    def __init__(self, term: Expr, is_descending: bool, are_nulls_first: bool | None = None) -> None:
        self.term = term
        self.is_descending = is_descending
        self.are_nulls_first = is_descending if are_nulls_first is None else are_nulls_first

    def nulls_first(self) -> Ordering:
        """Sort NULL before all values."""
        return Ordering(self.term, self.is_descending, True)

    def nulls_last(self) -> Ordering:
        """Sort NULL after all values."""
        return Ordering(self.term, self.is_descending, False)

    def sort_keys(self, term: Expr) -> list[tuple[Expr, bool]]:
        """Return the (key, is descending) pairs that order `term` this way when NULL sorts lowest."""
        key = (term, self.is_descending)
        is_lowest = self.are_nulls_first != self.is_descending
        return [key] if is_lowest else [(term.is_null(), self.is_descending), key]

    def __repr__(self) -> str:
        text = f"{_parenthesized(self.term)}.{'desc' if self.is_descending else 'asc'}()"
        if self.are_nulls_first != self.is_descending:
            text += ".nulls_first()" if self.are_nulls_first else ".nulls_last()"
        return text


_INFIX = {
    "=": "==",
    "<>": "!=",
    "<": "<",
    "<=": "<=",
    ">": ">",
    ">=": ">=",
    "and": "&",
    "or": "|",
    "+": "+",
    "-": "-",
    "*": "*",
    "truediv": "/",
    "floordiv": "//",
    "%": "%",
}
_PREFIX = {"not": "~", "neg": "-"}
_SYMBOLIC = {*_INFIX, *_PREFIX, ""}
_HOLE = re.compile(r"(?<![^ (])\$(\d+)(?![^ ),])(?=(?:[^']*'[^']*')*[^']*$)")
"""A hole of an `sql_call` outside its strings."""


def _parenthesized(expression: Expr) -> str:
    text = repr(expression)
    return f"({text})" if isinstance(expression, Call) and sql_parts(expression.op)[0] in _SYMBOLIC else text


def with_children(expression: Expr, convert: Callable[[Expr], Expr]) -> Expr:
    """Return an expression with its direct operands converted. A leaf keeps its identity."""
    if isinstance(expression, Call) and expression.args:
        return Call(expression.op, tuple(map(convert, expression.args)), expression.target)
    if isinstance(expression, InList):
        return InList(convert(expression.term), expression.values)
    return expression


def with_columns(expression: Expr, replace: Callable[[ColumnName], Expr]) -> Expr:
    """Return an expression with its column references replaced."""
    if isinstance(expression, ColumnName):
        return replace(expression)
    return with_children(expression, lambda each: with_columns(each, replace))


def references(expression: Expr) -> list[ColumnName]:
    """Return the column references of an expression, from left to right."""
    found: list[ColumnName] = []
    pending = [expression]
    while pending:
        if isinstance(node := pending.pop(), ColumnName):
            found.append(node)
        else:
            pending += node.children()
    return found[::-1]


def conjuncts(predicate: Expr) -> Sequence[Expr]:
    """Return the operands of an AND, or else the predicate alone."""
    return predicate.args if isinstance(predicate, Call) and predicate.op == "and" else (predicate,)


def identity_of(expression: Expr) -> str:
    """Return a string that two expressions share only if they have the same structure and exact constants.

    `repr` is not enough: it shows a decimal literal as a float, and ``-(1::int8)`` like ``(-1)::int8``. It
    cannot change, because it names output columns.
    """
    match expression:
        case Literal():
            return _exact(expression.value)
        case Call():
            target = () if expression.target is None else (expression.target.value,)
            return f"{expression.op}({', '.join([*map(identity_of, expression.args), *target])})"
        case InList():
            values = expression.values
            listed = (
                repr(values) if isinstance(values, Placeholder) else f"[{', '.join(map(_exact, values))}]"
            )
            return f"in({identity_of(expression.term)}, {listed})"
        case Aliased():
            return f"alias({identity_of(expression.term)}, {expression.name!r})"
    return repr(expression)


def _exact(value: Constant | Placeholder) -> str:
    if isinstance(value, Numeral):
        return f"numeral({value.exact})"
    return f"uuid({value})" if isinstance(value, UuidString) else repr(value)


def _list_item(value: object) -> Constant | Placeholder:
    if isinstance(value, Placeholder):
        return value
    if isinstance(value, Expr):
        raise TypeMismatchError(
            f"isin() takes constants, not the expression {value!r}; join comparisons with | instead"
        )
    return normalise(value)


def col(name: str) -> Expr:
    """Refer to a column by name.

    Examples
    --------
    >>> col("origin") == "JFK"
    col('origin') == 'JFK'
    """
    return ColumnName(name)


def lit(value: Operand) -> Expr:
    """Return a constant expression. An expression is returned unchanged."""
    if isinstance(value, Expr):
        return value
    if isinstance(value, dt.timedelta) and not isinstance(value, Interval):
        if getattr(value, "nanoseconds", 0):
            raise TypeMismatchError(f"{value} is finer than a microsecond; round it with .floor('us')")
        if value.seconds or value.microseconds:
            return call(f"{INTERVAL}microsecond", value // dt.timedelta(microseconds=1))
        return call(f"{INTERVAL}day", value.days)
    return Literal(value)


def param(key: int | str) -> Placeholder:
    """Return a parameter that is bound at submission, by zero-based position or by name."""
    return Placeholder(key)


def call(op: str, *args: Operand) -> Expr:
    """Apply an operator or function, by name, to expressions and scalars."""
    return Call(op, tuple(map(lit, args)))


def sql_call(name: str, template: str, *args: Operand) -> Expr:
    """Return a call that means what its SQL does, in which ``$1``, ``$2`` and so on are the operands.

    `name` is what `repr` shows, and the engine's operator where that agrees; see `binder.sql_calls`.
    """
    return call(f"{SQL}{name}:{template}", *args)


def sql_parts(op: str) -> tuple[str, str]:
    """Return the name and the SQL of an `sql_call`. Any other operator has only its name."""
    if not op.startswith(SQL):
        return op, ""
    name, _, template = op.removeprefix(SQL).partition(":")
    return name, template


def sql_function(name: str, *args: Operand) -> Expr:
    """Return a call of one of SQL's functions."""
    operands = list(map(lit, args))
    holes = [f"${number}" for number in range(1, len(args) + 1)]
    match name, operands:
        case "round" | "trunc", [_, Literal(value=int(digits))] if type(digits) is int:
            holes[1] = str(digits)  # They decide the type of the result.
    return sql_call(name, f"{name}({', '.join(holes)})", *operands)


def like_call(op: str, string: Operand, pattern: Operand, escape: Operand = None) -> Expr:
    """Return ``like`` or ``ilike`` with SQL's default escape character, which the engine's lack."""
    pattern = lit(pattern)
    if escape is None and not isinstance(pattern, Literal):
        return sql_call(op, f"$1 {op} $2", string, pattern)
    if escape is None:
        assert isinstance(pattern, Literal)
        escape = "\\" if isinstance(pattern.value, str) and "\\" in pattern.value else ""
    escape = lit(escape)
    has_none = isinstance(escape, Literal) and escape.value == ""
    return call(op, string, pattern) if has_none else call(op, string, pattern, escape)


def connect(op: str, *args: Operand) -> Expr:
    """Join predicates by ``and`` or ``or``, flattened, so that long chains stay shallow."""
    flat: list[Expr] = []
    depth, size = 0, 1
    for arg in map(lit, args):
        # Reuse a chain's depth and size instead of visiting its operands again.
        if isinstance(arg, Call) and arg.op == op:
            flat.extend(arg.args)
            depth, size = max(depth, arg.depth - 1), size + arg.size - 1
        else:
            flat.append(arg)
            depth, size = max(depth, arg.depth), size + arg.size
    if len(flat) == 1:
        return flat[0]
    chain = Call.__new__(Call)
    chain.op, chain.args, chain.target = op, tuple(flat), None
    chain._set_measures(depth + 1, size)
    return chain


def data_type(kind: DataType | str) -> DataType:
    """Return the type that a `DataType` or its name denotes, or raise `TypeMismatchError`."""
    if isinstance(kind, DataType):
        return kind
    try:
        return DataType(kind.lower().replace(" ", ""))
    except ValueError, AttributeError:
        names = (x.value for x, own in TYPES.items() if not (x.precision or own.element))
        known = ", ".join([*names, "decimal(precision,scale)", "and arrays such as int32[]"])
        raise TypeMismatchError(f"{kind!r} is not a type; the types are {known}", sqlstate="42704") from None
