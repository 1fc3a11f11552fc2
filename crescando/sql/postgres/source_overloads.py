"""Chooses among the overloads of a source's function, with its defaults, named and polymorphic arguments."""

from collections.abc import Callable, Mapping, Sequence
from typing import NamedTuple

from crescando.catalog.source_functions import SourceFunction
from crescando.errors import PostgresError
from crescando.sql.postgres.meanings import CITEXT, source_type
from crescando.sql.postgres.overloads import best_matches
from crescando.sql.postgres.source_domains import UNTRACKED
from crescando.sql.postgres.types import TEXT, UNKNOWN, Type
from crescando.sql.postgres.values import Value, common_type
from crescando.sql.tree import Node

_EXACT = ("anyelement", "anynonarray", "anyenum", "anyarray")
_COMPATIBLE = ("anycompatible", "anycompatiblenonarray", "anycompatiblearray")
_ARRAYS = {"anyarray": "anyelement", "anycompatiblearray": "anycompatible"}

POLYMORPHIC = frozenset({*_EXACT, *_COMPATIBLE, '"any"'})


class Match(NamedTuple):
    """A function that can take the arguments of a call.

    Attributes
    ----------
    positions : list of int
        The parameter that receives each argument.
    collects : bool
        Whether the arguments of the last parameter are the elements of its array.
    polymorphic : mapping
        The actual types, by the names of the polymorphic ones.
    """

    function: SourceFunction
    positions: list[int]
    collects: bool
    polymorphic: Mapping[str, Type]


def best_overloads(
    call: Node,
    arguments: Sequence[Value],
    by_schema: Sequence[Sequence[SourceFunction]],
    type_named: Callable[[str], Type],
    domain_named: Callable[[str], str],
) -> list[Match]:
    """Return the overloads that fit a call best, given those of each schema in the search path.

    With several, the call is ambiguous, or the choice depends on a domain that is not tracked.
    """
    given = [each.type for each in arguments]
    ranks: dict[tuple[Type, ...], tuple[int, bool]] = {}
    matches: dict[tuple[Type, ...], list[Match]] = {}
    for place, overloads in enumerate(by_schema):
        for function in overloads:
            collects = function.is_variadic and not call.args.get("is_variadic")
            if (positions := _positions(call, function, collects=collects)) is None:
                continue
            names = [function.parameters[each].type_name for each in positions]
            if collects:
                n_fixed = len(function.parameters) - 1
                names[n_fixed:] = [_ARRAYS.get(each, each.removesuffix("[]")) for each in names[n_fixed:]]
            if (polymorphic := _polymorphic_types(names, given)) is None:
                continue
            # Among equal signatures, an earlier schema wins, and then a function that is not variadic.
            wanted = tuple(
                UNKNOWN if each in POLYMORPHIC else type_named(each)._replace(domain=domain_named(each))
                for each in names
            )
            if wanted not in ranks or (place, collects) < ranks[wanted]:
                ranks[wanted], matches[wanted] = (place, collects), []
            if ranks[wanted] == (place, collects):
                matches[wanted].append(Match(function, positions, collects, polymorphic))
    # Only an exact match of all arguments heeds their domains. citext is a type of its own.
    bases = [x.type._replace(domain=x.domain) if source_type(x) == CITEXT else x.type for x in arguments]
    exact = [wanted for wanted in matches if all(map(_can_be_exact, arguments, wanted))]
    return [match for wanted in exact or best_matches(list(matches), bases) for match in matches[wanted]]


def _can_be_exact(argument: Value, wanted: Type) -> bool:
    given = argument.type
    is_same = (given.name, given.is_array, given.enum) == (wanted.name, wanted.is_array, wanted.enum)
    return is_same and given != UNKNOWN and argument.domain in (wanted.domain, UNTRACKED)


def _positions(call: Node, function: SourceFunction, *, collects: bool) -> list[int] | None:
    """Assign the arguments to parameters. Return None unless all others have defaults."""
    names, positions = [each.name for each in function.parameters], list[int]()
    has_named = False
    for index, node in enumerate(call.expressions):
        if node.key == "named":
            if collects or node.value not in names or names.index(node.value) in positions:
                return None
            positions.append(names.index(node.value))
            has_named = True
        elif has_named:
            raise PostgresError("42601", "positional argument cannot follow named argument")
        elif index < len(names) or collects:
            positions.append(min(index, len(names) - 1))
        else:
            return None
    is_complete = all(each.default or n in positions for n, each in enumerate(function.parameters))
    return positions if is_complete else None


def _polymorphic_types(names: Sequence[str], given: Sequence[Type]) -> dict[str, Type] | None:
    """Return what the polymorphic types stand for, as far as is known, or None if the arguments disagree."""
    found: dict[str, Type] = {}
    for family in (_EXACT, _COMPATIBLE):
        elements = []
        for name, kind in zip(names, given, strict=True):
            if name in family and kind != UNKNOWN:
                if not _fits(name, kind):
                    return None
                elements.append(
                    (kind.element if name in _ARRAYS else kind).base._replace(is_vardecimal=False)
                )
        if not elements and family is _EXACT:
            continue
        if len({each if family is _EXACT else each.category for each in elements}) > 1:
            return None
        element = common_type(list(map(Value.of, elements or [TEXT])), "a call")._replace(is_vardecimal=False)
        found |= {name: element.array if name in _ARRAYS else element for name in family}
    return found


def _fits(name: str, kind: Type) -> bool:
    if name in _ARRAYS:
        return kind.is_array
    if name == "anyenum":
        return kind.category == "enum"
    return not (name.endswith("nonarray") and kind.is_array)
