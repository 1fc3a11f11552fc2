"""Binds ``value operator ANY (array)`` and ALL."""

from collections.abc import Callable
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.catalog.datatypes.array_literals import join_array
from crescando.compute.functions import FUNCTIONS
from crescando.errors import PostgresError
from crescando.sql.postgres import arrays, as_written, long_lists, meanings, operators, rows
from crescando.sql.postgres.array_items import liftable_items
from crescando.sql.postgres.loose_constants import adapted
from crescando.sql.postgres.operators import predicate
from crescando.sql.postgres.scope import select_list
from crescando.sql.postgres.sets import unnested
from crescando.sql.postgres.types import BOOL, BYTEA, FLOAT8, TEXT, UNKNOWN, VARDECIMAL, Type
from crescando.sql.postgres.values import NULL, Value, cast, converted, invoked, resolved, scalar
from crescando.sql.tree import COMPARISON_SYMBOLS, Node, binary, connected, literal

_LISTED_ROWS_MAX = 16
"""Up to so many rows are compared field by field."""

_LISTED_PATTERNS_MAX = 6
"""Up to so many patterns are separate tests, which can become ranges. More are matched in one pass."""

_MATCHES = ("~~", "~~*", "~", "~*")


def quantified(
    value: Value, symbol: str, array: Value, operation: Callable[[Value, Value], Value], *, is_all: bool
) -> Value:
    """Bind the test. `operation` binds the operator for two values."""
    value, array = as_written.operands((value, array))
    if array.type.name == "uuid" and value.type.category in ("string", "bytea"):
        array = adapted(array, value.type.array)
    meaning = array.meaning

    def test_element(element: Value) -> Value:
        return test(*_in_one_type(value, replace(element, meaning=meaning)))

    def test(left: Value, right: Value) -> Value:
        if (result := operation(left, right)).type != BOOL:
            raise PostgresError("42809", "op ANY/ALL (array) requires operator to yield boolean")
        return result

    if array.type == UNKNOWN:
        value = scalar(value)
        array = converted(array, (TEXT if value.type.name == "varchar" else value.type).array)
    if not arrays.is_array(array):
        raise PostgresError("42809", "op ANY/ALL (array) requires array on right side")
    array, kind = arrays.with_items(array, liftable_items), array.type.element
    if kind.fields is not None and symbol in COMPARISON_SYMBOLS and value.type.category == "record":
        return _among_rows(value, symbol, array, operation, is_all=is_all)
    if kind.fields is not None and value.is_null:
        return _among_rows(converted(value, kind), symbol, array, operation, is_all=is_all)
    is_membership = symbol == ("<>" if is_all else "=")
    name = "array_all" if is_all else "array_any"
    if symbol.removeprefix("!") in _MATCHES and (patterns := _long_list_of_constants(array)):
        if any(map(_is_read_only, test(value, replace(array.items[0], meaning=meaning)).node.parts())):
            name = f"collated_{name}"  # A write must refuse the test, which it cannot see in this call.
        array = patterns
    if array.is_listed:
        if not array.items:
            test(value, converted(NULL, kind))  # The operator must exist nevertheless.
            return predicate(literal(is_all))
        items = [replace(each, meaning=meaning) for each in array.items] if meaning else array.items
        if is_membership:
            return predicate(long_lists.among(value, items), is_negated=is_all)
        return predicate(connected("and" if is_all else "or", [test(value, x).node for x in items]))
    is_membership = is_membership and not (meanings.is_loose(value.meaning) or meanings.source_type(value))
    if array.parameter and is_membership and _needs_no_conversion(value, kind):
        array.parameter[0].checks.append(partial(_check_array, array.parameter[1]))
        tested = operators.operands((value, Value(NULL.node, kind, bare=NULL.node)), symbol)[0]
        return predicate(Node("in", this=tested, field=array.node), is_negated=is_all)
    array = arrays.whole(array)
    if symbol in COMPARISON_SYMBOLS and any(each.key == "subquery" for each in array.node.parts()):
        return _with_rows(value, symbol, array, "all" if is_all else "any")
    if value.type == UNKNOWN:
        value = converted(value, TEXT if kind.name == "varchar" else arrays.element_type(kind).base)
    # The expression for an element is typed without a context, so a literal must keep its cast.
    value = replace(arrays.typed(value), bare=None, literal=None, parameter=None)
    tested_each = arrays.for_each(name, array, test_element, symbol)
    if is_membership and (found := _membership(value, array)):
        return predicate(found.node, is_negated=is_all)
    return tested_each


def _long_list_of_constants(array: Value) -> Value | None:
    """Return a list of many literals or parameters as one array of strings."""
    if not array.is_listed or len(array.items) <= _LISTED_PATTERNS_MAX or array.type.base != TEXT.array:
        return None
    if not all(each.node.key == "slot" or each.is_null or each.parameter for each in array.items):
        return None
    if any(each.parameter for each in array.items):
        return arrays.whole(array)
    strings = [None if each.is_null else resolved(each.node).value for each in array.items]
    return cast(literal(join_array(strings)), TEXT.array)


def _is_read_only(node: Node) -> bool:
    return node.key == "function" and node.this in FUNCTIONS and FUNCTIONS[node.this].is_read_only


def _among_rows(
    row: Value, symbol: str, array: Value, operation: Callable[[Value, Value], Value], *, is_all: bool
) -> Value:
    """Compare composite values, in which a null field equals another. That is not so for IN."""
    row, fields = rows.expanded(row), rows.fields_of(array.type)
    if len(row.items) != len(fields):
        raise PostgresError("42804", "cannot compare record types with different numbers of columns")
    # A key is cheaper for a long list, but some types have none.
    has_key = meanings.UNORDERED not in map(rows.comparison_kind, (*row.items, *fields))
    if array.is_listed and array.items and (len(array.items) <= _LISTED_ROWS_MAX or not has_key):
        tests = [operation(row, each).node for each in array.items]
        return predicate(connected("and" if is_all else "or", tests))
    items = [_like_field(item, field) for item, field in zip(row.items, fields, strict=True)]
    # Both sides have the same keys, so they must agree on each collation.
    shared = [replace(x, meaning=meanings.common([x, y])) for x, y in zip(fields, items, strict=True)]
    kinds = Value(literal(rows.key_kinds(shared, "comparing", is_ordered=symbol not in ("=", "<>"))), TEXT)
    key = invoked("record_key", replace(row, items=items), kinds, result=BYTEA)
    keys = invoked("record_keys", arrays.whole(array), kinds, result=BYTEA.array)
    return quantified(key, symbol, keys, operation, is_all=is_all)


def _like_field(item: Value, field: Value) -> Value:
    """Give an item of a row the type of a field. Integers or strings may differ in size."""
    if item.type == UNKNOWN:
        return converted(item, field.type.base)
    a, b = item.type, field.type
    is_alike = a.name == b.name or (a.is_integer and b.is_integer) or {a.name, b.name} == {"text", "varchar"}
    if not is_alike or (a.is_array, a.enum) != (b.is_array, b.enum):
        raise PostgresError(
            "42804", f"cannot compare dissimilar column types {a} and {b}", hint="Add a cast."
        )
    return item


def _needs_no_conversion(value: Value, kind: Type) -> bool:
    """Return whether the store can compare a value with the elements of a parameter as they are."""
    if kind.is_alias:
        return False
    element = operators.comparable((value, Value(NULL.node, kind)), "=")[1].node
    return (element.this if element.key == "cast" else element) is NULL.node


def _in_one_type(value: Value, element: Value) -> list[Value]:
    """Convert operands as the store's binder would, which does not see the expression for an element."""
    pair = [value, element]
    if value.type.category == element.type.category and "numeric" in (value.type.name, element.type.name):
        kind = FLOAT8 if value.type.is_float or element.type.is_float else VARDECIMAL
        pair = [replace(converted(each, kind), bare=None) for each in pair]
    if all(each.type.data_type.descriptor.canonical for each in pair):
        return [invoked("canonical", each, result=each.type) for each in pair]
    return pair


def _membership(value: Value, array: Value) -> Value | None:
    """Look a value up in the set of elements, if that needs no conversion of them."""
    kind = arrays.element_type(array.type)
    if arrays.has_keys(array.type) or "bpchar" in (kind.name, value.type.name):
        return None
    if kind == VARDECIMAL and not value.type.is_float:
        value = converted(value, kind)
    if value.type.data_type is not kind.data_type and not (value.type.is_integer and kind.is_integer):
        return None
    return invoked("array_has", array, arrays.as_element(value), result=BOOL)


def _with_rows(value: Value, symbol: str, array: Value, quantifier: str) -> Value:
    """Compare with the elements as rows, so that DuckDB does not pass a long array once per row."""
    value, element = operators.comparable((value, unnested(array)), symbol)
    query = Node("subquery", this=Node("select", expressions=select_list([replace(element, name="element")])))
    test = binary(value.node, symbol, Node(quantifier, this=query))
    is_known = Node("not", this=Node("is", this=array.node, expression=NULL.node))
    return predicate(Node("case", ifs=[Node("if", this=is_known, true=test)]))


def _check_array(index: int, parameters: list[Any]) -> None:
    if parameters[index] is None:
        parameters[index] = [None]
