"""The functions of enums and domains. The last argument of the former is an `EnumType.argument`."""

from collections.abc import Callable
from typing import Any

from crescando.catalog.user_types import enum_of
from crescando.compute.functions.registry import define
from crescando.compute.statement.functions import Cause


def _mapped(value: Any, find: Callable[[Any], Any]) -> Any:
    """Look up a value, or the elements of an array. `find` returns None for an invalid one."""
    if not isinstance(value, list):
        return Cause.INVALID_LABEL if (found := find(value)) is None else found
    items = [None if each is None else find(each) for each in value]
    return items if items.count(None) == value.count(None) else Cause.INVALID_LABEL


@define("enums", "enum_rank", "_: text text -> int4", "_: _text text -> _int4")
def _rank(value: Any, argument: str) -> Any:
    """The position of a label, from 0."""
    return _mapped(value, enum.ranks.get) if (enum := enum_of(argument)) else Cause.INVALID_ARGUMENT


@define("enums", "enum_label", "_: int4 text -> text", "_: _int4 text -> _text")
def _label(rank: Any, argument: str) -> Any:
    """The label at a position; a negative one counts from the end."""
    if not (enum := enum_of(argument)):
        return Cause.INVALID_ARGUMENT
    return _mapped(rank, lambda at: enum.labels[at] if -len(enum.labels) <= at < len(enum.labels) else None)


@define("enums", "enum_value", "_: text text -> text", "_: _text text -> _text")
def _value(value: Any, argument: str) -> Any:
    """A string that must be a label."""
    return found if type(found := _rank(value, argument)) is Cause else value


@define("enums", "enum_range", "_: text text text -> _text", accepts_null=True)
def _range(first: str | None, last: str | None, argument: str | None) -> list[str] | Cause:
    """The labels from one to another. NULL leaves that side open."""
    if not (enum := enum_of(argument or "")):
        return Cause.INVALID_ARGUMENT
    start = 0 if first is None else enum.ranks.get(first)
    end = len(enum.labels) if last is None else enum.ranks.get(last)
    return Cause.INVALID_LABEL if start is None or end is None else list(enum.labels[start : end + 1])


@define("enums", "domain_accepts", "_: bool bool -> bool", accepts_null=True)
def _accepts(is_missing: bool | None, is_satisfied: bool | None) -> bool | Cause:
    """True, unless a value violates the NOT NULL constraint or the checks of its domain."""
    return Cause.NULL_VALUE if is_missing else Cause.DOMAIN_CHECK if is_satisfied is False else True
