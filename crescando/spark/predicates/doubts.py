"""Find the parts of a predicate that the store accepts, but to which Spark may give another meaning.

This needs no Spark. A part that Spark rejects has only one meaning, and so need not be reported. Neither need
one on which the store fails for some rows, since that selects no wrong row.
"""

import ipaddress
import re
from collections.abc import Sequence
from dataclasses import dataclass
from itertools import combinations
from typing import NamedTuple

from crescando.catalog.datatypes.temporal.units import DAY
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.errors import StatementError
from crescando.expressions.binder.bind import Binder
from crescando.expressions.display import as_sql
from crescando.expressions.expression import Call, ColumnName, Expr, InList, Literal, resolve
from crescando.expressions.interval import UNITS, parts_of
from crescando.expressions.parser import parse_expression
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.spark import versions
from crescando.spark.types import spark_type
from crescando.sql.column_input import input_of, with_normal_form
from crescando.sql.constant import AssumedUtc, Numeral
from crescando.sql.lexicon import QUOTED, STRING

DIFFERENT_FUNCTIONS = frozenset(
    {
        *("array_append", "array_contains", "array_position", "array_prepend", "array_remove"),
        *("chr", "concat_ws", "decode", "encode", "initcap", "overlay"),
        *("regexp_count", "regexp_instr", "regexp_replace", "regexp_substr"),
        *("extract_dow", "extract_second", "make_interval", "make_time", "make_timestamp"),
        *("factorial", "to_date", "to_number", "to_timestamp", "trunc"),
    }
)
"""The store's operators whose namesake in Spark has other arguments or results."""

_COMPARISONS = ("=", "<>", "<", "<=", ">", ">=")
_ARITHMETIC = ("+", "-", "*", "div", "%")
_CHOICES = ("coalesce", "greatest", "least", "nullif")
_CALENDAR = ("date_add", "date_diff", "add_months")
_OF_INSTANTS = ("is_null", "extract_epoch", "add_micros", "micros_between", "to_local")
"""The functions of a ``timestamp`` that do not depend on the session's zone."""

_TOKEN = re.compile(
    rf"{STRING}|{QUOTED}|(?i:(?:\bas\s+|::\s*)(?:float\b|(?:dec|decimal|numeric)\b(?!\s*\()))"
)
_DATE = r"\d{4}-\d\d-\d\d"
_TIMESTAMP = re.compile(
    rf"{_DATE}([ T]\d\d:\d\d(:\d\d(\.\d{{1,6}})?(?P<zone>Z| UTC|[-+]\d\d(:\d\d)?)?)?)?", re.ASCII
)
_PRINTED_TIME = r"\d\d:\d\d:\d\d(\.\d{0,5}[1-9])?"
_RESPELLED = re.compile(r"(?s).* |[\[{].*|(?![0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12})[-0-9a-fA-F]{32,39}")
"""Strings that ``char(n)``, ``jsonb`` or ``uuid`` may normalize."""

_QUOTIENT_DIGITS = 2
"""Spark rounds a quotient of decimals, but too finely to affect a comparison with so few decimal places."""


@dataclass
class Doubts:
    """The first doubtful part of each kind; an empty string if there is none.

    Attributes
    ----------
    zone : str
        It means the same in both systems only if the session's zone is UTC.
    semantics : str
        It may mean something else in any zone. Spark's meaning applies.
    quoting : str
        A column in double quotes, which Spark takes for a string, or a string with a doubled quote, which
        Spark drops before 4.1. Either meaning may be intended.
    spelling : str
        A comparison of values that are only strings in Spark, such as UUIDs. Either meaning may be intended.
    """

    zone: str = ""
    semantics: str = ""
    quoting: str = ""
    spelling: str = ""

    @property
    def in_any_zone(self) -> str:
        return self.quoting or self.spelling or self.semantics


class _Operand(NamedTuple):
    """An operand's type; the value if it is a `constant`, and the definition if it is a `column`."""

    type: DataType
    constant: object = None
    column: ColumnDef | None = None


def doubts_about(written: str, table: TableSchema) -> Doubts:
    """Examine a predicate on a table or view. Raise `StatementError` unless the store accepts it."""
    # A view does not record which of its columns are normalized. Neither it nor a new table has column ids.
    columns = tuple(map(with_normal_form, table.columns)) if table.view else table.columns
    expression, bindable = parse_expression(written), TableSchema(table.name, columns, "").with_ids(0)
    Binder(bindable, {}).predicate(expression)
    examiner = _Examiner(bindable, is_view=bool(table.view))
    for token in _TOKEN.findall(written):
        examiner.token(token)
    examiner.visit(expression)
    return examiner.doubts


def is_string_only_in_spark(column: ColumnDef) -> bool:
    """Return whether Spark reads a column as strings that the store does not compare as such."""
    if column.type is DataType.STRING:
        return bool((rules := input_of(column)) and rules.form)
    return spark_type(column.type).simpleString() == "string"


def is_plain_pattern(pattern: str) -> bool:
    """Return whether a regular expression has only parts that mean the same in Java and in the store."""
    is_simple = re.fullmatch(r"([\w ^|()+*?{},@/:=#%-]|\[\^?[\w .-]+\])*", pattern) is not None
    return is_simple and re.search(r"[(+*?}][?+]", pattern) is None


class _Examiner:
    def __init__(self, table: TableSchema, *, is_view: bool) -> None:
        self._table, self._is_view, self.doubts = table, is_view, Doubts()

    def token(self, token: str) -> None:
        doubts, is_string = self.doubts, token.startswith("'")
        drops_quote = (
            is_string and "'" in token[1:-1] and versions.installed() < versions.DOUBLED_QUOTES_SINCE
        )
        if token.startswith('"') or drops_quote:
            doubts.quoting = doubts.quoting or token
        elif token[0] not in "'`[" or (is_string and ("\\" in token or "${" in token)):
            # Spark's FLOAT and DECIMAL are other types. In strings, it has escapes and variables.
            doubts.semantics = doubts.semantics or token

    def visit(self, expression: Expr, bound: Literal | None = None) -> None:
        """Examine an expression. `bound` is the constant with which it is compared, if any."""
        other = None
        if isinstance(expression, InList):
            assert isinstance(expression.values, tuple)
            tested = self._operand(expression.term)
            for value in expression.values:
                self._compare("in", tested, self._operand(Literal(value)), expression)
        elif isinstance(expression, Call):
            self._call(expression, bound)
            if expression.op in _COMPARISONS:
                other = next((each for each in expression.args if isinstance(each, Literal)), None)
        elif isinstance(expression, ColumnName) and self._is_today(expression):
            self._in_zone(expression)
        for each in expression.children():
            self.visit(each, other)

    def _call(self, call: Call, bound: Literal | None) -> None:
        op = call.op
        if op in ("and", "or", "not") or op.startswith("interval_"):
            return
        if op == "case":
            self._choose([*call.args[1::2], call.args[-1]], call)
        elif op in _CHOICES:
            self._choose(call.args, call)
        elif op in _COMPARISONS:
            self._compare(op, self._operand(call.args[0]), self._operand(call.args[1]), call)
        elif op == "cast":
            self._cast(call)
        elif op in _ARITHMETIC and not any(_is_temporal(self._operand(each).type) for each in call.args):
            self._arithmetic(call, bound)
        else:
            operands = list(map(self._operand, call.args))
            if self._uses_zone(call, operands):
                self._in_zone(call)
            if _differs(op, operands, bound):
                self._in_semantics(call)

    def _choose(self, values: Sequence[Expr], call: Call) -> None:
        for first, second in combinations(map(self._operand, values), 2):
            self._compare("choice", first, second, call)

    def _compare(self, op: str, first: _Operand, second: _Operand, part: Expr) -> None:
        """Examine two values that are compared or, with the op ``choice``, converted to one type."""
        if _NULL in (first, second):
            return
        for one, other in ((first, second), (second, first)):
            if one.column and is_string_only_in_spark(one.column):
                if not _compares_as_string(op if one is first else _mirrored(op), one.column, other):
                    self.doubts.spelling = self.doubts.spelling or as_sql(part)
            elif _is_temporal(one.type):
                self._compare_time(op, one, other, part)
            elif _is_rounded(one, other) or self._may_be_normalized(one, other):
                self._in_semantics(part)

    def _may_be_normalized(self, value: _Operand, other: _Operand) -> bool:
        """Return whether a view's string column, whose type is not recorded, may match other spellings."""
        is_untyped = self._is_view and value.column is not None and not value.column.declared
        return is_untyped and isinstance(other.constant, str) and bool(_RESPELLED.fullmatch(other.constant))

    def _compare_time(self, op: str, time: _Operand, other: _Operand, part: Expr) -> None:
        if isinstance(time.constant, AssumedUtc):
            self._in_zone(part)
        if not isinstance(other.constant, str):
            if time.type is DataType.TIMESTAMP and other.type is not DataType.TIMESTAMP:
                self._in_zone(part)
            return
        self._parse_time(other.constant, time.type, part)
        # Outside ANSI mode, Spark converts the timestamp to a string here.
        is_printed = re.fullmatch(f"{_DATE} {_PRINTED_TIME}", other.constant)
        if op in ("in", "choice") and time.type.is_timestamp and not is_printed:
            self._in_semantics(part)

    def _parse_time(self, string: str, kind: DataType, part: Expr) -> None:
        found = _TIMESTAMP.fullmatch(string)
        if found is None or (kind is DataType.DATE and found[1]):
            self._in_semantics(part)
        if kind is DataType.TIMESTAMP and not (found and found["zone"]):
            self._in_zone(part)

    def _cast(self, call: Call) -> None:
        operand, target = self._operand(call.args[0]), call.target
        assert target is not None
        source = operand.type
        if isinstance(operand.constant, AssumedUtc):
            self._in_zone(call)
        if operand == _NULL or source is target:
            return
        if isinstance(operand.constant, str) and _is_temporal(target):
            self._parse_time(operand.constant, target, call)
            return
        if DataType.TIMESTAMP in (source, target):
            self._in_zone(call)
        if target is DataType.STRING:
            is_same = not (source is DataType.TIMESTAMP or source.is_float or source.is_textual)
            is_same &= source.descriptor.element is None and source.descriptor.spark != "DayTimeIntervalType"
        elif target.is_numeric:
            is_same = source.is_numeric or source in (DataType.BOOL, DataType.STRING)
            is_same &= not (target.precision and source.is_float)
        else:
            is_same = not (source.is_numeric or target is DataType.BYTES)
        if not is_same:
            self._in_semantics(call)

    def _arithmetic(self, call: Call, bound: Literal | None) -> None:
        operands, result = list(map(self._operand, call.args)), self._operand(call).type
        has_floats = any(x.type.is_float and not isinstance(x.constant, Numeral) for x in operands)
        is_division = call.op == "div"
        if any(x.type in (DataType.FLOAT32, DataType.STRING) for x in operands):
            is_same = False
        elif has_floats or not (result.is_float or is_division):
            is_same = True
        elif bound is None or result.is_integer or call.op == "%":
            is_same = False
        else:  # Spark computes with decimals. One rounding to a float keeps the order relative to a constant.
            is_same = not is_division or _is_short(bound.value)
        if not is_same:
            self._in_semantics(call)

    def _uses_zone(self, call: Call, operands: Sequence[_Operand]) -> bool:
        if call.op == "current_date" or any(isinstance(each.constant, AssumedUtc) for each in operands):
            return True
        if any(each.type is DataType.TIMESTAMP for each in operands):
            return not (call.op in _OF_INSTANTS or (call.op in ("+", "-") and _is_below_a_day(call.args[1])))
        # In Spark, a date plus hours is a timestamp with a zone.
        return any(each.type is DataType.DATE for each in operands) and self._operand(call).type.is_timestamp

    def _operand(self, expression: Expr) -> _Operand:
        if isinstance(expression, Literal):
            if expression.value is None:
                return _NULL
            if type(expression.value) is int:  # It may exceed every integer type.
                return _Operand(DataType.INT64, expression.value)
            return _Operand(Binder(self._table, {}).projection(expression).type, expression.value)
        column = self._column(expression) if isinstance(expression, ColumnName) else None
        try:
            return _Operand(Binder(self._table, {}).projection(expression).type, None, column)
        except StatementError:  # It has a type only in its context, like a difference of timestamps.
            if not (isinstance(expression, Call) and expression.op == "-"):
                self._in_semantics(expression)
            return _NULL

    def _column(self, reference: ColumnName) -> ColumnDef | None:
        name = resolve(reference, self._table.column_names)
        return self._table.column(name) if name in self._table.column_names else None

    def _is_today(self, reference: ColumnName) -> bool:
        return reference.name.lower() == "current_date" and self._column(reference) is None

    def _in_zone(self, part: Expr) -> None:
        self.doubts.zone = self.doubts.zone or as_sql(part)

    def _in_semantics(self, part: Expr) -> None:
        self.doubts.semantics = self.doubts.semantics or as_sql(part)


_NULL = _Operand(DataType.BOOL, object())
"""An operand without a type of its own."""


def _differs(op: str, operands: Sequence[_Operand], bound: Literal | None) -> bool:
    """Return whether a function has another result in Spark, even in UTC."""
    constants = [each.constant for each in operands]
    takes_dates = op in (*_CALENDAR, "+", "-") or op.startswith(("extract_", "trunc_"))
    if takes_dates and any(isinstance(each, str) and not re.fullmatch(_DATE, each) for each in constants):
        return True
    match op:
        case "like" | "ilike":  # Spark's default escape character is the backslash.
            return len(operands) == 2 and constants[1] is None
        case "regexp_like":
            return len(operands) != 2 or not (
                isinstance(constants[1], str) and is_plain_pattern(constants[1])
            )
        case "substr":
            return not _is_at_least(constants[1], 1)
        case "left" | "right":
            return not _is_at_least(constants[1], 0)
        case "trim" | "ltrim" | "rtrim":  # Spark expects the characters first.
            return len(operands) == 2
        case "round":
            return operands[0].type.is_float and constants[1:] not in ([], [0])
        case "floor" | "ceil":  # Spark returns an integer, also for NaN.
            return operands[0].type.is_float
        case "concat":
            return any(each.type is DataType.TIMESTAMP for each in operands)
        case "date_add" | "add_months":  # Spark returns a date.
            return operands[0].type.is_timestamp or (op == "add_months" and isinstance(constants[0], str))
    if op.startswith("trunc_") and operands[0].type is not DataType.TIMESTAMP:
        # Spark returns a timestamp with a zone, which matters unless it is compared with a day.
        is_day = bound is not None and re.fullmatch(_DATE, str(bound.value)) is not None
        return not is_day or op in ("trunc_hour", "trunc_minute", "trunc_second")
    return op in DIFFERENT_FUNCTIONS


def _compares_as_string(op: str, column: ColumnDef, other: _Operand) -> bool:
    """Return whether a column's comparison gives the result that comparing its strings would."""
    value, is_equality = other.constant, op in ("=", "<>", "in")
    if column.type is VARDECIMAL:
        # Spark too compares it with a number as a number, if it can convert the string.
        return other.type.is_numeric and other.type is not VARDECIMAL
    if column.type is DataType.STRING:
        rules = input_of(column)
        return not isinstance(value, str) or (rules is not None and tuple(rules.spellings(value)) == (value,))
    if column.type.descriptor.spark == "TimeType":
        if not isinstance(value, str):
            return True
        # A string is greater than its prefix, so omitted seconds move the boundary to just before the time.
        pattern = rf"{_PRINTED_TIME}|\d\d:\d\d" if op in ("<", ">=") else _PRINTED_TIME
        return re.fullmatch(pattern, value) is not None
    return is_equality and (not isinstance(value, str) or _is_printed_address(value, column.type))


def _is_printed_address(string: str, kind: DataType) -> bool:
    try:
        address = ipaddress.ip_interface(string)
    except ValueError:
        return False
    is_host = kind.value == "inet" and address.network.prefixlen == address.max_prefixlen
    return string == str(address.ip if is_host else address)


def _mirrored(op: str) -> str:
    return op if op == "<>" else op.translate(str.maketrans("<>", "><"))


def _is_rounded(real: _Operand, other: _Operand) -> bool:
    """Return whether Spark may round an exact number to compare it with a float, which the store does not."""
    if not real.type.is_float:
        return False
    if isinstance(real.constant, float):
        return type(real.constant) is float and abs(real.constant) >= 1e15 and not other.type.is_float
    if not other.type.is_integer:
        return False
    if isinstance(other.constant, int):
        return abs(other.constant) > 1 << (24 if real.type is DataType.FLOAT32 else 53)
    return real.type is DataType.FLOAT32 or other.type is DataType.INT64


def _is_short(constant: object) -> bool:
    exponent = constant.exact.normalize().as_tuple().exponent if isinstance(constant, Numeral) else None
    return type(constant) is int or (isinstance(exponent, int) and exponent >= -_QUOTIENT_DIGITS)


def _is_at_least(constant: object, least: int) -> bool:
    return type(constant) is int and constant >= least


def _is_below_a_day(interval: Expr) -> bool:
    """Return whether an operand is a constant interval that has the same length in every zone."""
    micros = 0
    for unit, amount in parts_of(interval) or [("day", interval)]:
        op, factor = UNITS[unit]
        if op != "add_micros" or not (isinstance(amount, Literal) and type(amount.value) is int):
            return False
        micros += abs(amount.value) * factor
    return micros < DAY


def _is_temporal(kind: DataType) -> bool:
    return kind is DataType.DATE or kind.is_timestamp
