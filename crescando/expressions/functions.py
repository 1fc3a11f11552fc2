"""Scalar functions for expressions.

Import them with ``from crescando import functions as f``. Each argument is an expression or a constant. A
string is a constant; use ``col("name")`` for a column. Functions of SQL that are not listed here, such as
``f.length``, and function plug-ins take their arguments by position.
"""

from collections.abc import Callable, Iterable
from functools import partial

from crescando.compute.functions import NAMES, plugins
from crescando.compute.functions.registry import FAMILY_OF
from crescando.errors import PredicateError
from crescando.expressions.expression import (
    Call,
    Expr,
    Operand,
    call,
    connect,
    like_call,
    lit,
    sql_call,
    sql_function,
)

NUMBER_FAMILIES = ("numbers", "mathematics")
"""The families of the engine's functions whose results have other types in SQL."""


def __getattr__(name: str) -> Callable[..., Expr]:
    if not name.startswith("__") and name in NAMES:
        function = NAMES[name]
        is_numeric = function.parameters and FAMILY_OF[function.operator] in NUMBER_FAMILIES
        return (
            partial(sql_function, name) if is_numeric and name != "abs" else partial(call, function.operator)
        )
    if name.startswith("_") or not plugins.named(name):
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    return partial(call, plugins.PREFIX + name)


def coalesce(*values: Operand) -> Expr:
    """Return the first value that is not NULL."""
    if not values:
        raise PredicateError("coalesce() takes at least one value")
    return call("coalesce", *values)


def nullif(value: Operand, other: Operand) -> Expr:
    """Return NULL if the arguments are equal, otherwise `value`."""
    return call("nullif", value, other)


def div(value: Operand, other: Operand) -> Expr:
    """Divide like SQL's ``/``: integer division truncates toward zero."""
    return sql_call("div", "$1 / $2", value, other)


def date_add(date: Operand, days: Operand) -> Expr:
    """Add a number of days to a date."""
    return call("date_add", date, days)


def date_diff(date: Operand, other: Operand) -> Expr:
    """Return the number of days from `other` to `date`."""
    return call("date_diff", date, other)


def concat(*strings: Operand) -> Expr:
    """Concatenate strings like SQL's ``concat``, which skips NULL arguments."""
    if not strings:
        raise PredicateError("concat() takes at least one string")
    holes = ", ".join(f"${number}" for number in range(1, len(strings) + 1))
    return sql_call("concat()", f"concat({holes})", *strings)


def like(string: Operand, pattern: Operand, escape: Operand = None) -> Expr:
    """Match a pattern; `escape`, by default a backslash, makes the character after it literal."""
    return like_call("like", string, pattern, escape)


def ilike(string: Operand, pattern: Operand, escape: Operand = None) -> Expr:
    """Match a pattern as `like` does, ignoring case."""
    return like_call("ilike", string, pattern, escape)


def trim(string: Operand, characters: Operand = " ") -> Expr:
    """Remove any of `characters` from both ends of a string."""
    return call("trim", string, characters)


def ltrim(string: Operand, characters: Operand = " ") -> Expr:
    """Remove any of `characters` from the start of a string."""
    return call("ltrim", string, characters)


def rtrim(string: Operand, characters: Operand = " ") -> Expr:
    """Remove any of `characters` from the end of a string."""
    return call("rtrim", string, characters)


def replace(string: Operand, old: Operand, new: Operand) -> Expr:
    """Replace every occurrence of `old` with `new`."""
    return call("replace", string, old, new)


def strpos(string: Operand, substring: Operand) -> Expr:
    """Return the position of the first occurrence, counting from 1, or 0 if there is none."""
    return call("strpos", string, substring)


def substr(string: Operand, start: Operand, count: Operand = None) -> Expr:
    """Return `count` characters from position `start`, counting from 1; by default, the rest."""
    return call("substr", string, start) if count is None else call("substr", string, start, count)


def left(string: Operand, n: Operand) -> Expr:
    """Return the first `n` characters; if `n` is negative, all but the last ``-n``."""
    return call("left", string, n)


def right(string: Operand, n: Operand) -> Expr:
    """Return the last `n` characters; if `n` is negative, all but the first ``-n``."""
    return call("right", string, n)


def lpad(string: Operand, length: Operand, fill: Operand = " ") -> Expr:
    """Extend a string to `length` by prepending `fill`; a longer string is truncated."""
    return call("lpad", string, length, fill)


def rpad(string: Operand, length: Operand, fill: Operand = " ") -> Expr:
    """Extend a string to `length` by appending `fill`; a longer string is truncated."""
    return call("rpad", string, length, fill)


def reverse(string: Operand) -> Expr:
    """Reverse the characters of a string."""
    return call("reverse", string)


def repeat(string: Operand, count: Operand) -> Expr:
    """Repeat a string `count` times."""
    return call("repeat", string, count)


def split_part(string: Operand, delimiter: Operand, n: Operand) -> Expr:
    """Return field `n`, counting from 1, or from the end if `n` is negative."""
    return call("split_part", string, delimiter, n)


def starts_with(string: Operand, prefix: Operand) -> Expr:
    """Test whether a string starts with `prefix`."""
    return call("starts_with", string, prefix)


def ends_with(string: Operand, suffix: Operand) -> Expr:
    """Test whether a string ends with `suffix`."""
    return call("ends_with", string, suffix)


def contains(string: Operand, substring: Operand) -> Expr:
    """Test whether a string contains `substring`."""
    return call("contains", string, substring)


def round(number: Operand, digits: Operand = None) -> Expr:
    """Round to `digits` decimal places. Ties go away from zero, but to even for a float without `digits`."""
    return sql_function("round", number, *(() if digits is None else (digits,)))


def trunc(number: Operand, digits: Operand = None) -> Expr:
    """Round toward zero to `digits` decimal places."""
    return sql_function("trunc", number, *(() if digits is None else (digits,)))


def floor(number: Operand) -> Expr:
    """Return the largest whole number not above `number`."""
    return sql_function("floor", number)


def ceil(number: Operand) -> Expr:
    """Return the smallest whole number not below `number`."""
    return sql_function("ceil", number)


def sign(number: Operand) -> Expr:
    """Return -1, 0 or 1."""
    return sql_function("sign", number)


def sqrt(number: Operand) -> Expr:
    """Return the square root: a decimal of a decimal, and otherwise a float64."""
    return sql_function("sqrt", number)


def power(base: Operand, exponent: Operand) -> Expr:
    """Raise `base` to `exponent`: a decimal for decimals, and otherwise a float64."""
    return sql_function("power", base, exponent)


def greatest(value: Operand, *others: Operand) -> Expr:
    """Return the largest value, ignoring NULLs."""
    return call("greatest", value, *others)


def least(value: Operand, *others: Operand) -> Expr:
    """Return the smallest value, ignoring NULLs."""
    return call("least", value, *others)


def now() -> Expr:
    """Return the current timestamp by the client's clock."""
    return call("current_timestamp")


def current_date() -> Expr:
    """Return the current date in UTC by the client's clock."""
    return call("current_date")


def add_months(value: Operand, months: Operand) -> Expr:
    """Add calendar months to a date or timestamp; a day that the month lacks becomes its last."""
    return call("add_months", value, months)


def add_micros(timestamp: Operand, micros: Operand) -> Expr:
    """Add microseconds to a timestamp."""
    return call("add_micros", timestamp, micros)


def micros_between(timestamp: Operand, other: Operand) -> Expr:
    """Return the microseconds from `other` to `timestamp`."""
    return call("micros_between", timestamp, other)


def all_of(predicates: Iterable[Operand]) -> Expr:
    """Combine predicates with AND. The result is true if there are none."""
    return _joined("and", predicates, default=True)


def any_of(predicates: Iterable[Operand]) -> Expr:
    """Combine predicates with OR. The result is false if there are none."""
    return _joined("or", predicates, default=False)


def _joined(op: str, predicates: Iterable[Operand], *, default: bool) -> Expr:
    listed = tuple(predicates)
    return connect(op, *listed) if listed else lit(default)


class When:
    """An incomplete CASE expression; complete it with `otherwise` or `end`.

    Each row takes the first branch whose condition is true.
    """

    __slots__ = ("_branches",)

    def __init__(self, branches: tuple[Expr, ...]) -> None:
        self._branches = branches

    def when(self, condition: Operand, value: Operand) -> When:
        """Add a branch."""
        return When((*self._branches, lit(condition), lit(value)))

    def otherwise(self, value: Operand) -> Expr:
        """Complete the expression, with `value` for rows that match no branch."""
        return Call("case", (*self._branches, lit(value)))

    def end(self) -> Expr:
        """Complete the expression, with NULL for rows that match no branch."""
        return self.otherwise(None)

    def __repr__(self) -> str:
        return f"when({', '.join(map(repr, self._branches))})"


def when(condition: Operand, value: Operand) -> When:
    """Begin a CASE.

    Examples
    --------
    >>> from crescando import col
    >>> when(col("dep_delay") > 60, "late").otherwise("on time")
    case(col('dep_delay') > 60, 'late', 'on time')
    """
    return When((lit(condition), lit(value)))
