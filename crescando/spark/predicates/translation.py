"""Translate a condition that Spark has resolved to the store's SQL.

Spark's analyzer has made every conversion explicit, so each operator has operands of known types. Only those
listed here are accepted. Unlike in `pushdown`, Spark cannot evaluate the rest, so this also covers operators
that depend on the time zone or can fail on a row. The result has no parameters, because it must pass through
Spark's options.
"""

import datetime as dt
import math
import re
from collections.abc import Callable
from decimal import Decimal

from crescando.catalog.constraints import quoted
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.temporal.units import DAY
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.expressions.parser import LENGTH_MAX
from crescando.schema import DataType, TableSchema
from crescando.spark.predicates.catalyst import Node, UnsupportedError, is_written_cast
from crescando.spark.predicates.doubts import is_plain_pattern, is_string_only_in_spark
from crescando.spark.predicates.zones import Definitions
from crescando.spark.types import column_of, fits

_COMPARISONS = {
    "EqualTo": "=",
    "EqualNullSafe": "IS NOT DISTINCT FROM",
    "LessThan": "<",
    "LessThanOrEqual": "<=",
    "GreaterThan": ">",
    "GreaterThanOrEqual": ">=",
}
_ARITHMETIC = {"Add": "+", "Subtract": "-", "Multiply": "*", "Divide": "/", "Remainder": "%"}

_TEMPLATES = {
    "Not": "(NOT {})",
    "If": "(CASE WHEN {} THEN {} ELSE {} END)",
    "UnaryMinus": "(- {})",
    "UnaryPositive": "{}",
    "Abs": "abs({})",
    "Sqrt": "sqrt({})",
    "Pow": "power({}, {})",
    "IsNaN": "(({} = CAST('NaN' AS float64)) IS TRUE)",
    "Year": "year({})",
    "Quarter": "quarter({})",
    "Month": "month({})",
    "DayOfMonth": "dayofmonth({})",
    "DayOfYear": "dayofyear({})",
    "WeekOfYear": "week({})",
    "YearOfWeek": "isoyear({})",
    "DayOfWeek": "(dow({}) + 1)",
    "WeekDay": "(isodow({}) - 1)",
    "DateAdd": "date_add({}, {})",
    "DateSub": "date_add({}, - {})",
    "DateDiff": "date_diff({}, {})",
    "AddMonths": "add_months({}, {})",
    "UnixMicros": "micros_between({}, TIMESTAMP '1970-01-01 00:00:00+00:00')",
    "Length": "length({})",
}
"""Operators that are the same for all the types that Spark allows."""

_STRING_TEMPLATES = {
    "StartsWith": "starts_with({}, {})",
    "EndsWith": "ends_with({}, {})",
    "Contains": "contains({}, {})",
    "StringInstr": "strpos({}, {})",
    "StringReplace": "replace({}, {}, {})",
    "Lower": "lower({})",
    "Upper": "upper({})",
    "Reverse": "reverse({})",
}
_STRING_FUNCTIONS = {
    "Concat": "concat",
    "StringTrim": "trim",
    "StringTrimLeft": "ltrim",
    "StringTrimRight": "rtrim",
}
_CHOICES = ("Coalesce", "Greatest", "Least")

_DATE_UNITS = {
    **dict.fromkeys(("year", "yyyy", "yy"), "year"),
    **dict.fromkeys(("month", "mon", "mm"), "month"),
    "quarter": "quarter",
    "week": "week",
}
_TIME_UNITS = {"day": "day", "dd": "day", "hour": "hour", "minute": "minute", "second": "second"}

_DATE_PARTS = {"yyyy": (1, 4), "MM": (6, 2), "dd": (9, 2), "HH": (12, 2), "mm": (15, 2), "ss": (18, 2)}
"""The position and length of the fields of ``date_format`` in the string of a local time."""

_LINE_ENDS = "\n\r\x85\u2028\u2029"
_JAVA_PATTERNS = {".": f"[^{_LINE_ENDS}]", "$": f"(\r\n|[{_LINE_ENDS}])?$", "\\d": "[0-9]", "\\.": "[.]"}
"""The parts of Java's regular expressions that the store must spell differently."""

_EPOCH = dt.datetime(1970, 1, 1)


class Translator:
    """Translates conditions on one table. `zone` returns the session's zone, or None for UTC."""

    def __init__(self, table: TableSchema, zone: Callable[[], Definitions | None], *, is_ansi: bool) -> None:
        self._table, self._zone, self._is_ansi = table, zone, is_ansi

    def sql(self, node: Node) -> str:
        """Translate an expression, or raise `UnsupportedError`."""
        op, args = node.op, node.args
        if op == "Literal":
            return _typed_constant(node)
        if op == "AttributeReference":
            return self._column(node)
        _require(node.type is not None, node)
        if op in _TEMPLATES:
            return _TEMPLATES[op].format(*map(self.sql, args))
        if op in _STRING_TEMPLATES:
            return _STRING_TEMPLATES[op].format(*map(self._string, args))
        if op in _STRING_FUNCTIONS:
            return f"{_STRING_FUNCTIONS[op]}({', '.join(map(self._string, args))})"
        if op in _CHOICES:
            return f"{op.lower()}({', '.join(map(self._operand, args))})"
        if op == "Cast":
            return self._cast(node)
        for translate in (self._predicate, self._number, self._time, self._text):
            if (sql := translate(node)) is not None:
                return sql
        raise _unsupported(node)

    def _column(self, node: Node) -> str:
        column = column_of(self._table, node.java.name())
        if self._table.view and column.type is DataType.STRING and not column.declared:
            return f"CAST({quoted(column.name)} AS string)"  # It might compare as a UUID or char(n).
        return quoted(column.name)

    def _operand(self, node: Node) -> str:
        """Translate a value that is no mere operand of a comparison, in the type that Spark gives it."""
        if node.op == "AttributeReference" and is_string_only_in_spark(
            column_of(self._table, node.java.name())
        ):
            return f"CAST({self.sql(node)} AS string)"
        return self.sql(node)

    def _string(self, node: Node) -> str:
        _require(node.type is DataType.STRING, node)
        return self._operand(node)

    def _compared(self, node: Node) -> str:
        """Translate an operand of a comparison. Without conversions, the store can use keys and indexes."""
        if node.op == "Literal":
            return _constant(node)
        return self._compared(node.args[0]) if _is_widening(node) else self.sql(node)

    def _predicate(self, node: Node) -> str | None:
        match node.op, node.args:
            case "And" | "Or", operands:
                return "(" + f" {node.op.upper()} ".join(map(self.sql, operands)) + ")"
            case "IsNull", [value]:
                return f"({self.sql(value)} IS NULL)"
            case "IsNotNull", [value]:
                return f"({self.sql(value)} IS NOT NULL)"
            case op, [Node("SubtractTimestamps", [end, start]), Node("Literal", value=int(micros))] if (
                op in _COMPARISONS
            ):
                return (
                    f"(micros_between({self._local(end)}, {self._local(start)}) {_COMPARISONS[op]} {micros})"
                )
            case op, [left, right] if op in _COMPARISONS:
                _require(left.type is not None or left.spark_type.startswith("interval day"), left)
                if left.op == right.op == "Literal":
                    return f"({self.sql(left)} {_COMPARISONS[op]} {self.sql(right)})"
                return f"({self._compared(left)} {_COMPARISONS[op]} {self._compared(right)})"
            case "In", [value, *items] if items:
                _require(value.type is not None, value)
                tested = self.sql(value) if value.op == "Literal" else self._compared(value)
                listed = list(map(self._compared, items))
                if all(each.op == "Literal" for each in items):
                    # The store limits the tokens of a predicate, but a list of untyped constants is one.
                    listed = [each.removeprefix("DATE ").removeprefix("TIMESTAMP ") for each in listed]
                return f"({tested} IN ({', '.join(listed)}))"
            case "CaseWhen", branches:
                pairs = zip(branches[:-1:2], branches[1::2], strict=True)
                cases = " ".join(
                    f"WHEN {self.sql(test)} THEN {self._operand(value)}" for test, value in pairs
                )
                otherwise = f" ELSE {self._operand(branches[-1])}" if len(branches) % 2 else ""
                return f"(CASE {cases}{otherwise} END)"
        return None

    def _cast(self, node: Node) -> str:
        (argument,), target = node.args, node.type
        source = argument.type
        if source is None or target is None:
            raise _unsupported(node)
        if source is DataType.STRING and target is not source:
            return self._parsed(node)
        value = self._operand(argument)
        if source is target:
            return value
        if target is DataType.TIMESTAMP and source in (DataType.DATE, DataType.TIMESTAMP_NTZ):
            return self._instant(value)
        if target in (DataType.DATE, DataType.TIMESTAMP_NTZ, DataType.STRING) and _is_temporal(source):
            local = self._local(argument)
            return f"CAST({local} AS {target.value})"
        is_exact = source.is_integer or bool(source.precision)
        if target is DataType.STRING:
            _require(is_exact or source is DataType.BOOL, node)
        elif target.precision:
            _require(is_exact, node)  # Spark converts a float by its shortest digits.
        else:
            _require(target.is_number and (source.is_numeric or source is DataType.BOOL), node)
        return f"CAST({value} AS {target.value})"

    def _parsed(self, cast: Node) -> str:
        """Translate the cast of a string. The store accepts fewer spellings, and fails on the others."""
        (argument,), target = cast.args, cast.type
        assert target is not None
        if not is_written_cast(cast) and target.is_numeric:
            is_column = argument.op == "AttributeReference"
            _require(is_column and column_of(self._table, argument.java.name()).type is VARDECIMAL, cast)
            return self.sql(argument)
        _require(target.is_numeric or target is DataType.DATE, cast)
        return f"CAST({self._operand(argument)} AS {target.value})"

    def _number(self, node: Node) -> str | None:
        kind = node.type
        assert kind is not None
        match node.op, node.args:
            case op, [left, right] if op in _ARITHMETIC and kind.is_numeric:
                first, second = self.sql(left), self.sql(right)
                if op in ("Divide", "Remainder") and not self._is_ansi:
                    second = f"nullif({second}, 0)"
                if kind.precision:  # Spark rounds a quotient, and any result of the greatest precision.
                    _require(op != "Divide" and kind.precision < PRECISION_MAX, node)
                    first = f"widen({first})"
                result = f"({first} {_ARITHMETIC[op]} {second})"
                return f"CAST({result} AS float32)" if kind is DataType.FLOAT32 else result
            case "IntegralDivide", [left, right] if left.type is DataType.INT64:
                divisor = self.sql(right) if self._is_ansi else f"nullif({self.sql(right)}, 0)"
                return f"({self.sql(left)} / {divisor})"
            case "Pmod", [left, Node("Literal", value=int(modulus))] if modulus > 0:
                return f"(({self.sql(left)} % {modulus} + {modulus}) % {modulus})"
            case "Floor" | "Ceil", [value]:
                rounded = f"{node.op.lower()}({self.sql(value)})"
                return rounded if kind.precision else f"CAST({rounded} AS int64)"
            case "Round", [value, Node("Literal", value=int(digits))] if not (kind.is_float and digits):
                return f"round({self.sql(value)}, {digits})"
            case "Rand", _ if node.java.hideSeed():
                return "random()"
        return None

    def _time(self, node: Node) -> str | None:
        match node.op, node.args:
            case "Hour" | "Minute" | "Second", [value]:
                return f"{node.op.lower()}({self._local(value)})"
            case "TruncDate", [value, Node("Literal", value=str(unit))] if unit.lower() in _DATE_UNITS:
                return f"date_trunc('{_DATE_UNITS[unit.lower()]}', {self.sql(value)})"
            case "TruncTimestamp", [Node("Literal", value=str(unit)), value] if unit.lower() in _DATE_UNITS:
                return self._instant(f"date_trunc('{_DATE_UNITS[unit.lower()]}', {self._local(value)})")
            case "TruncTimestamp", [Node("Literal", value=str(unit)), value] if unit.lower() in _TIME_UNITS:
                return self._moved(value, f"date_trunc('{_TIME_UNITS[unit.lower()]}', {self._local(value)})")
            case "DateAddYMInterval", [value, Node("Literal", value=int(months))]:
                return f"add_months({self.sql(value)}, {months})"
            case "TimestampAddYMInterval", [value, Node("Literal", value=int(months))]:
                return self._moved(value, f"add_months({self._local(value)}, {months})")
            case "TimeAdd" | "TimestampAddInterval", [value, Node("Literal", value=int(micros))]:
                # Spark adds whole days in local time, and then the rest.
                rest = abs(micros) % DAY * (1 if micros > 0 else -1)
                start = self.sql(value)
                if rest != micros:
                    start = self._moved(value, f"add_micros({self._local(value)}, {micros - rest})")
                return f"add_micros({start}, {rest})"
            case "DateFormatClass", [value, Node("Literal", value=str(pattern))]:
                return self._formatted(value, pattern)
        return None

    def _formatted(self, value: Node, pattern: str) -> str | None:
        local, parts = f"CAST({self._local(value)} AS string)", []
        for found in re.finditer(r"(\w)\1*|[-/:. ]+|(.)", pattern, re.DOTALL):
            if found[0] in _DATE_PARTS:
                start, length = _DATE_PARTS[found[0]]
                parts.append(f"substr({local}, {start}, {length})")
            elif found[1] or found[2]:
                return None
            else:
                parts.append(_string_constant(found[0]))
        return f"concat({', '.join(parts)})" if any(map(str.isalpha, pattern)) else None

    def _local(self, node: Node) -> str:
        """Translate a date or timestamp to the value that the session's clocks and calendars show."""
        value = self.sql(node)
        if node.type is not DataType.TIMESTAMP:
            return value
        if (zone := self._zone()) is None:
            return f"CAST({value} AS timestamp_ntz)"
        return f"to_local({value}, {_string_constant(zone.to_local)})"

    def _instant(self, local: str) -> str:
        if (zone := self._zone()) is None:
            return f"CAST({local} AS timestamp)"
        return f"from_local(CAST({local} AS timestamp_ntz), {_string_constant(zone.from_local)})"

    def _moved(self, origin: Node, local: str) -> str:
        """Return the timestamp with a local time. If two have it, Spark prefers the offset of `origin`."""
        if origin.type is not DataType.TIMESTAMP:
            return local
        if (zone := self._zone()) is None:
            return self._instant(local)
        if len(local) > LENGTH_MAX:  # Each level repeats its operand, so the size grows exponentially.
            raise UnsupportedError("too many nested calculations with timestamps")
        alike = f"add_micros({self.sql(origin)}, micros_between({local}, {self._local(origin)}))"
        is_valid = f"to_local({alike}, {_string_constant(zone.to_local)}) = {local}"
        return f"(CASE WHEN {is_valid} THEN {alike} ELSE {self._instant(local)} END)"

    def _text(self, node: Node) -> str | None:
        match node.op, node.args:
            case "Like", [value, pattern]:
                like = f"{self._string(value)} LIKE {self._string(pattern)}"
                escape = node.java.escapeChar()
                if pattern.op == "Literal" and escape not in (pattern.value or ""):
                    return f"({like})"  # The store evaluates a prefix as a range only without ESCAPE.
                return f"({like} ESCAPE {_string_constant(escape)})"
            case "RLike", [value, Node("Literal", value=str(pattern))]:
                return self._search(value, pattern)
            case "Substring", [value, Node("Literal", value=int(start)), Node("Literal", value=int(length))]:
                string = self._string(value)
                if start >= 0:
                    return f"substr({string}, {max(start, 1)}, {max(length, 0)})"
                # Positions before the string's beginning count towards the length.
                return f"substr({string}, length({string}) - {-start - 1}, {max(length, 0)})"
        return None

    def _search(self, value: Node, pattern: str) -> str | None:
        parts = re.findall(r"\[[^]]*\]|\\?.", pattern, re.DOTALL)
        if not is_plain_pattern("".join("x" if each in _JAVA_PATTERNS else each for each in parts)):
            return None
        if "$" in parts[:-1]:
            return None
        spelled = "".join(_JAVA_PATTERNS.get(each, each) for each in parts)
        return f"regexp_like({self._string(value)}, {_string_constant(spelled)})"


def _is_widening(node: Node) -> bool:
    """Return whether an expression converts a number without affecting any comparison."""
    source, target = node.args[0].type if node.op == "Cast" else None, node.type
    if source is None or target is None or not source.is_numeric:
        return False
    return source.is_float == target.is_float and fits(source, target)


def _is_temporal(kind: DataType) -> bool:
    return kind is DataType.DATE or kind.is_timestamp


def _typed_constant(literal: Node) -> str:
    """Spell a constant for any place. The store would adapt NULL and a fraction to their surroundings."""
    kind = literal.type
    if kind is not None and (literal.value is None or kind.precision or kind is DataType.TIMESTAMP_NTZ):
        return f"CAST({_constant(literal)} AS {kind.value})"
    return _constant(literal)


def _constant(literal: Node) -> str:
    """Spell a constant that is compared with a value of its type."""
    value, kind = literal.value, literal.type
    if value is None:
        return "NULL"
    if literal.spark_type.startswith("interval day"):
        return f"INTERVAL ({value}) MICROSECOND"
    try:
        match kind:
            case None:
                raise _unsupported(literal)
            case DataType.BOOL:
                return "TRUE" if value else "FALSE"
            case DataType.STRING:
                return _string_constant(value)
            case DataType.BYTES:
                return f"x'{bytes(value).hex()}'"
            case DataType.FLOAT32 | DataType.FLOAT64:
                return f"{value:.17e}" if math.isfinite(value) else f"CAST('{Decimal(value)}' AS float64)"
            case DataType.DATE:
                return f"DATE '{_EPOCH.date() + dt.timedelta(days=value)}'"
            case DataType.TIMESTAMP:
                return f"TIMESTAMP '{_EPOCH + dt.timedelta(microseconds=value)}+00:00'"
            case DataType.TIMESTAMP_NTZ:
                return f"TIMESTAMP '{_EPOCH + dt.timedelta(microseconds=value)}'"
    except OverflowError:
        raise UnsupportedError(f"{literal.java.sql()}, which is outside the years 1 to 9999") from None
    return f"{value:f}" if isinstance(value, Decimal) else str(value)


def _string_constant(string: str) -> str:
    return "'" + string.replace("'", "''") + "'"


def _require(condition: bool, node: Node) -> None:
    if not condition:
        raise _unsupported(node)


def _unsupported(node: Node) -> UnsupportedError:
    return UnsupportedError(node.java.sql())
