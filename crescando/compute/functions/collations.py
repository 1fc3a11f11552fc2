"""The functions that sort strings and change their case by a collation, which their last argument names.

Only reads may use those that depend on the host's libraries.
"""

from collections.abc import Callable
from functools import partial
from typing import Any

from crescando.catalog.datatypes.array_literals import mapped
from crescando.catalog.datatypes.collations import collation_named
from crescando.compute.expressions import strings
from crescando.compute.expressions.values import Value
from crescando.compute.functions.json_comparison import document_key
from crescando.compute.functions.registry import define
from crescando.compute.functions.vectors import Computed, constant_of
from crescando.compute.statement.functions import Cause

_define = partial(define, "collations", is_read_only=True)


def _each(convert: Callable[[Any], Any], value: Any) -> Any:
    return mapped(convert, value) if isinstance(value, list) else convert(value)


@_define("collation_key", "_: text text -> bytea", "_: _text text -> _bytea")
def _key(value: Any, name: str) -> Any:
    """Bytes that sort as a string does. They end with the string, which breaks ties."""
    collation = collation_named(name)
    if collation is None or (key := collation.key) is None:
        return Cause.NO_COLLATION
    return _each(lambda string: key(string) + b"\0" + string.encode(), value)


@_define("collated_jsonb_sort_key", "_: jsonb text -> bytea")
def _document_key(document: str, name: str) -> bytes | Cause:
    """Bytes that sort as a document does, whose strings have a collation."""
    collation = collation_named(name)
    if collation is None or (key := collation.key) is None:
        return Cause.NO_COLLATION
    return document_key(document, lambda string: key(string) + b"\0" + string.encode())


@_define("collation_class", "_: text text -> bytea")
def _class(string: str, name: str) -> bytes | Cause:
    """Bytes that sort as a string does, and that all strings share which sort alike."""
    collation = collation_named(name)
    return collation.key(string) if collation and collation.key else Cause.NO_COLLATION


@define("collations", "collation_tagged", "_: bytea text -> bytea", "_: text text -> bytea", can_fail=False)
def _tagged(key: bytes | str, string: str) -> bytes:
    """A key that equal strings share, followed by one of them."""
    return (key if isinstance(key, bytes) else key.encode()) + b"\0" + string.encode()


@define("collations", "collation_string", "_: bytea -> text", "_: _bytea -> _text")
def _string(key: Any) -> Any:
    """The string after the last NUL of a key."""
    return _each(lambda each: each.rpartition(b"\0")[2].decode(errors="replace"), key)


def _changed_case(function: str, string: str, name: str) -> str | Cause:
    collation = collation_named(name)
    change = collation.cases.get(function) if collation else None
    return change(string) if change else Cause.NO_COLLATION


def _changed_cases(function: str, value: Value, name: Value) -> Computed | None:
    collation = collation_named(constant_of(name) or "")
    if collation is None or function not in collation.cases or collation.is_turkic:
        return None
    return strings.change_case(value, upper=function == "upper")


for _name in ("lower", "upper", "initcap", "casefold"):
    _vector = None if _name == "initcap" else partial(_changed_cases, _name)
    _define(f"collated_{_name}", "_: text text -> text", vector=_vector)(partial(_changed_case, _name))
