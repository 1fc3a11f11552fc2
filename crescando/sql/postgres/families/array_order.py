"""Binds the functions that rearrange arrays."""

from collections.abc import Sequence

from crescando.sql.postgres import arrays, rules
from crescando.sql.postgres.families.draws import seed
from crescando.sql.postgres.overloads import is_implicit
from crescando.sql.postgres.shared_draws import drawn_once
from crescando.sql.postgres.types import BOOL, INT4, Type
from crescando.sql.postgres.values import Value, converted, invoked, keyed
from crescando.sql.tree import literal


def _arguments(given: Sequence[Value], *kinds: Type) -> list[Value] | None:
    """Return an array and the arguments after it, if those have these types."""
    if len(given) != 1 + len(kinds) or not arrays.is_array(given[0]):
        return None
    if not all(is_implicit(each.type, kind) for each, kind in zip(given[1:], kinds, strict=True)):
        return None
    return [drawn_once(arrays.whole(given[0])), *map(arrays.typed, map(converted, given[1:], kinds))]


@rules.CALLS.on("array_reverse")
def _reverse(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    found = _arguments(arguments)
    return invoked(name, *found, result=found[0].type.base) if found else None


@rules.CALLS.on("array_sort")
def _sort(_name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if not (found := _arguments(arguments, *[BOOL, BOOL][: len(arguments) - 1])):
        return None
    array, *flags = found
    is_descending = flags[0] if flags else Value(literal(False), BOOL)
    are_nulls_first = flags[-1] if flags else is_descending
    array.meaning = arguments[0].meaning
    keys = keyed(array, is_ordered=True)
    order = invoked("array_order", keys, is_descending, are_nulls_first, result=INT4.array)
    return invoked("array_permuted", array, order, result=array.type.base)


@rules.CALLS.on("array_shuffle", "array_sample")
def _sample(name: str, arguments: Sequence[Value], _call: rules.Call) -> Value | None:
    if not (found := _arguments(arguments, INT4) if name == "array_sample" else _arguments(arguments)):
        return None
    array, *count = found
    length = invoked("cardinality", array, result=INT4)
    order = invoked("array_draws", length, count[0] if count else length, seed(), result=INT4.array)
    return invoked("array_permuted", array, order, result=array.type.base)
