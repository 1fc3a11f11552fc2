"""Translate Spark's expressions to the store's SQL.

Only the listed operators and types are accepted: those that mean the same in both systems, whatever Spark's
time zone and ANSI mode, and that cannot fail on a row. Constants become parameters, never SQL.
"""

import datetime as dt
import re
from base64 import b64decode
from collections.abc import Mapping, Sequence
from decimal import Decimal
from typing import NamedTuple

import msgspec

from crescando.catalog.constraints import quoted
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.schema import ColumnDef, DataType
from crescando.spark.selection import Aggregate, Fragment, SortKey
from crescando.spark.types import fits

_TYPES = {
    "boolean": DataType.BOOL,
    "byte": DataType.INT8,
    "short": DataType.INT16,
    "integer": DataType.INT32,
    "long": DataType.INT64,
    "float": DataType.FLOAT32,
    "double": DataType.FLOAT64,
    "string": DataType.STRING,
    "binary": DataType.BYTES,
    "date": DataType.DATE,
    "timestamp": DataType.TIMESTAMP,
    "timestamp_ntz": DataType.TIMESTAMP_NTZ,
}
_DECIMAL = re.compile(r"decimal\((\d+),(\d+)\)")
_UUID = re.compile(r"[0-9a-f]{8}(-[0-9a-f]{4}){3}-[0-9a-f]{12}")

COMPARISONS = {"<=>": "IS NOT DISTINCT FROM", **{op: op for op in ("=", "<>", "<", "<=", ">", ">=")}}
_SEARCHES = {
    "STARTS_WITH": "starts_with({}, {})",
    "ENDS_WITH": "ends_with({}, {})",
    "CONTAINS": "(strpos({}, {}) > 0)",
}
_DATE_FIELDS = ("YEAR", "QUARTER", "MONTH", "DAY")
_EPOCH = dt.datetime(1970, 1, 1)

_SUM_DIGITS = 10
"""The digits that Spark adds to a decimal's precision for its sum."""


class Term(msgspec.Struct, frozen=True):
    """An expression of Spark, as ``Terms.java`` encodes it. `type` is Spark's JSON for a type."""

    op: str
    args: tuple[Term, ...] = ()
    value: str | None = None
    type: str = ""


class UntranslatableError(Exception):
    """Spark must evaluate the expression."""


class _Value(NamedTuple):
    sql: str
    type: DataType


def shared_type(spark_json: str) -> DataType | None:
    """Return the column type whose values compare like those of a Spark type, if there is one."""
    name = spark_json.strip('"')
    if digits := _DECIMAL.fullmatch(name):
        return DataType.decimal(int(digits[1]), int(digits[2]))
    return _TYPES.get(name)


class Translator:
    """Translates the expressions of one scan. `columns` has those that they may use, by Spark's name.

    In a view (`is_view`), a string without a declared type may still compare as a UUID, JSON or ``char(n)``.
    """

    def __init__(self, columns: Mapping[str, ColumnDef], *, is_view: bool = False) -> None:
        self._columns, self._is_view = columns, is_view
        self._params: dict[str, object] = {}
        self._n_params = 0

    def fragment(self, term: Term) -> Fragment:
        """Translate a predicate or a value. Like the other methods, it may raise `UntranslatableError`."""
        _require(term.op != "literal")
        self._params = {}
        value = self._value(term)
        return Fragment(value.sql, self._params, value.type)

    def key(self, term: Term) -> Fragment:
        """Translate a grouping key. The systems may show different zeros for a group of floats."""
        if column := self._token_column(term):
            return Fragment(quoted(column.name), {}, column.type)
        key = self.fragment(term)
        _require(not key.type.is_float)
        return key

    def sort_key(self, term: Term) -> SortKey:
        """Translate one key of a sort."""
        return SortKey(self.fragment(term.args[0]), term.op == "DESCENDING", term.value == "NULLS_FIRST")

    def aggregate(self, term: Term) -> Aggregate:
        """Translate an aggregate, whose result has Spark's type."""
        match term.op, term.args:
            case "count", []:
                return Aggregate("count", None, DataType.INT64)
            case "count", [argument]:
                return Aggregate("count", self.fragment(argument), DataType.INT64)
            case "count_distinct", [argument]:
                return Aggregate("count_distinct", self.key(argument), DataType.INT64)
            case "min" | "max", [argument]:
                value = self.fragment(argument)
                return Aggregate(term.op, value, value.type)
            case "sum" | "avg", [argument]:
                return _total(term.op, self.fragment(argument))
        raise UntranslatableError

    def _value(self, term: Term) -> _Value:
        match term.op, term.args:
            case "column", [] if term.value and term.value in self._columns:
                column = self._columns[term.value]
                _require(column.string_type.name in ("text", "varchar") and not column.enum)
                if self._is_view and column.type is DataType.STRING and not column.declared:
                    return _Value(f"CAST({quoted(column.name)} AS string)", column.type)
                return _Value(quoted(column.name), column.type)
            case "literal", [] if term.value is not None:
                return _Value(self._parameter(_constant(term)), _type_of(term))
            case "cast", [argument]:
                value, target = self._value(argument), _type_of(term)
                _require(target.is_number and fits(value.type, target))
                return _Value(f"CAST({value.sql} AS {target.value})", target)
            case "extract", [argument] if term.value in _DATE_FIELDS:
                date = self._typed(argument, DataType.DATE)
                return _Value(f"EXTRACT({term.value} FROM {date})", DataType.INT32)
            case "CHAR_LENGTH", [argument]:
                return _Value(f"length({self._typed(argument, DataType.STRING)})", DataType.INT32)
        return _Value(self._predicate(term), DataType.BOOL)

    def _predicate(self, term: Term) -> str:
        match term.op, term.args:
            case "AND" | "OR", _:
                operands = [self._typed(each, DataType.BOOL) for each in _chain(term)]
                return "(" + f" {term.op} ".join(operands) + ")"
            case "NOT", [argument]:
                return f"(NOT {self._typed(argument, DataType.BOOL)})"
            case "IS_NULL", [argument]:
                return f"({self._equated(argument).sql} IS NULL)"
            case "IS_NOT_NULL", [argument]:
                return f"({self._equated(argument).sql} IS NOT NULL)"
            case "IN", [argument, *items] if items:
                return self._membership(self._equated(argument, items), items)
            case op, [left, right] if op in COMPARISONS:
                first = self._equated(left, [right]) if op in ("=", "<>") else self._value(left)
                second = self._value(right)
                _require(_are_comparable(first.type, second.type))
                return f"({first.sql} {COMPARISONS[op]} {second.sql})"
            case op, [string, part] if op in _SEARCHES:
                return _SEARCHES[op].format(*(self._typed(each, DataType.STRING) for each in (string, part)))
        raise UntranslatableError

    def _token_column(self, term: Term) -> ColumnDef | None:
        """Return the UUID or enum column that a term is. Spark sees a string, which only equality suits."""
        column = self._columns.get(term.value or "") if term.op == "column" else None
        return column if column and (column.enum or column.string_type.name == "uuid") else None

    def _equated(self, term: Term, others: Sequence[Term] = ()) -> _Value:
        """Translate a term that is only tested for NULL, or for equality with `others`."""
        if (column := self._token_column(term)) is None:
            return self._value(term)
        for each in others:
            _require(each.op == "literal" and each.value is not None)
            spelling = str(_constant(each))
            _require(spelling in column.enum.ranks if column.enum else bool(_UUID.fullmatch(spelling)))
        return _Value(quoted(column.name), column.type)

    def _membership(self, value: _Value, items: Sequence[Term]) -> str:
        # In Spark, the length of the list decides whether 0.0 matches -0.0.
        _require(not value.type.is_float)
        _require(all(each.op == "literal" and _are_comparable(value.type, _type_of(each)) for each in items))
        return f"({value.sql} IN {self._parameter(list(map(_constant, items)))})"

    def _typed(self, term: Term, kind: DataType) -> str:
        value = self._value(term)
        _require(value.type is kind)
        return value.sql

    def _parameter(self, value: object) -> str:
        self._n_params += 1
        self._params[f"p{self._n_params}"] = value
        return f":p{self._n_params}"


def _total(function: str, value: Fragment) -> Aggregate:
    kind = value.type
    if function == "sum" and kind.is_integer:
        return Aggregate("sum", value, DataType.INT64)
    if function == "sum" and kind.precision:
        precision = min(kind.precision + _SUM_DIGITS, PRECISION_MAX)
        return Aggregate("sum", value, DataType.decimal(precision, kind.scale))
    _require(kind.is_integer or kind.is_float)  # The systems round an average of decimals differently.
    if kind is not DataType.FLOAT64:
        value = Fragment(f"CAST({value.sql} AS float64)", value.params, DataType.FLOAT64)
    return Aggregate(function, value, DataType.FLOAT64)


def _chain(term: Term) -> list[Term]:
    """Return the operands of nested ANDs or ORs, since the store limits the depth of an expression."""
    return [leaf for each in term.args for leaf in (_chain(each) if each.op == term.op else [each])]


def _are_comparable(first: DataType, second: DataType) -> bool:
    return first is second or bool(first.precision and second.precision)


def _type_of(term: Term) -> DataType:
    if (kind := shared_type(term.type)) is None:
        raise UntranslatableError
    return kind


def _constant(literal: Term) -> object:
    try:
        return None if literal.value is None else _parsed(literal.value, _type_of(literal))
    except OverflowError, UnicodeError:  # The store has no such year or string.
        raise UntranslatableError from None


def _parsed(spelling: str, kind: DataType) -> object:
    match kind:
        case DataType.BOOL:
            return spelling == "true"
        case DataType.FLOAT32 | DataType.FLOAT64:
            return float.fromhex(spelling)
        case DataType.STRING:
            return b64decode(spelling).decode()
        case DataType.BYTES:
            return b64decode(spelling)
        case DataType.DATE:
            return _EPOCH.date() + dt.timedelta(days=int(spelling))
        case DataType.TIMESTAMP:
            return _EPOCH.replace(tzinfo=dt.UTC) + dt.timedelta(microseconds=int(spelling))
        case DataType.TIMESTAMP_NTZ:
            return _EPOCH + dt.timedelta(microseconds=int(spelling))
    return int(spelling) if kind.is_integer else Decimal(spelling)


def _require(condition: bool) -> None:
    if not condition:
        raise UntranslatableError
