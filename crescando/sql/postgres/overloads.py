"""Chooses among the overloads of a function or operator, by the rules of PostgreSQL."""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import NamedTuple

from crescando.compute.functions.registry import IMPLICIT, OVERLOADS, Function, Overload
from crescando.errors import PostgresError
from crescando.sql.postgres import rules
from crescando.sql.postgres.system import type_named
from crescando.sql.postgres.types import RANKS, UNKNOWN, Type
from crescando.sql.postgres.values import Value, applied
from crescando.sql.tree import Node, connected, function

PREFERRED = frozenset({"float8", "text", "timestamptz", "interval", "inet", "bool"})
_IMPLICIT_CASTS = frozenset({("time", "interval"), ("cidr", "inet")})

_HINTS = {("count", 0): "Use count(*).", ("min", 2): "Use least.", ("max", 2): "Use greatest."}
"""For the calls of other databases, by name and number of arguments; 2 stands for several."""

Signature = tuple[Type, ...]


class _Candidate(NamedTuple):
    overload: Overload
    function: Function


def missing(name: str, arguments: Sequence[Value]) -> PostgresError:
    """Return the error for a function that does not take these arguments."""
    listed = ", ".join(str(each.type) for each in arguments)
    hint = _HINTS.get((name, min(len(arguments), 2)), "")
    return PostgresError("42883", f"function {name}({listed}) does not exist or is not supported", hint=hint)


def plain_call(name: str, arguments: Sequence[Value]) -> Node:
    """A `rules.Call` without clauses."""
    return function(name, *(each.node for each in arguments))


def filtered(call: rules.Call, condition: Node) -> rules.Call:
    """Return a builder of aggregates that add a condition to their FILTER."""

    def build(name: str, arguments: Sequence[Value]) -> Node:
        node = call(name, arguments)
        own = [node.args["filter"].this] if node.args.get("filter") else []
        node.args["filter"] = Node("where", this=connected("and", [*own, condition]))
        return node

    return build


def bound(name: str, arguments: Sequence[Value], call: rules.Call = plain_call) -> Value | None:
    """Bind a function or operator by a rule or an overload; return None if none takes these arguments."""
    found: Value | None = rules.CALLS.apply(name, name, arguments, call)
    return found or overloaded(name, arguments)


def overloaded(name: str, arguments: Sequence[Value]) -> Value | None:
    """Like `bound`, without the rules."""
    chosen = _chosen(name, tuple(each.type for each in arguments)) if name in OVERLOADS else None
    return None if chosen is None else applied(chosen.function, chosen.overload, arguments)


def _is_same(a: Type, b: Type) -> bool:
    return a.name == b.name != UNKNOWN.name and a.is_array == b.is_array and b.enum in (None, a.enum)


def _is_exact(a: Type, b: Type) -> bool:
    return a.domain == b.domain and _is_same(a, b)


def _is_preferred(kind: Type) -> bool:
    return kind.name in PREFERRED and not kind.domain


def is_implicit(source: Type, target: Type) -> bool:
    """Return whether a value converts without a cast. An unknown `target` stands for any type."""
    if UNKNOWN in (source, target) or _is_same(source, target):
        return True
    if source.category == "array" and target.is_array:
        return is_implicit(source.element, target.element)
    if source.category == target.category and source.category in ("number", "time"):
        return RANKS[source.name] < RANKS[target.name]
    if "array" in (source.category, target.category):
        return False
    return source.category == target.category == "string" or (source.name, target.name) in _IMPLICIT_CASTS


def is_lenient(source: Type, target: Type) -> bool:
    """Like `is_implicit`, but accept a bigint where PostgreSQL takes only an integer."""
    return is_implicit(source, target) or (source.is_integer and target.is_integer)


def best_matches(
    signatures: Sequence[Signature],
    given: Sequence[Type],
    accepts: Callable[[Type, Type], bool] = is_implicit,
) -> list[Signature]:
    """Return the signatures that fit some argument types best. More than one makes the call ambiguous."""
    found = [each for each in signatures if all(map(accepts, given, each))]

    def best(score: Callable[[Type, Type], bool]) -> list[Signature]:
        scores = [sum(map(score, given, each)) for each in found]
        return [each for each, n in zip(found, scores, strict=True) if n == max(scores)]

    found = best(_is_exact)
    found = best(lambda x, y: _is_exact(x, y) or (x.category == y.category and _is_preferred(y)))
    for n in (n for n, each in enumerate(given) if each == UNKNOWN):
        found = [x for x in found if x[n].category == "string"] or found
        if len({x[n].category for x in found}) == 1:
            found = [x for x in found if _is_preferred(x[n])] or found
    known = [each for each in given if each != UNKNOWN]
    if found[1:] and known and all(_is_same(each, known[0]) for each in known):
        found = [each for each in found if all(is_implicit(known[0], x) for x in each)] or found
    return found


@lru_cache(maxsize=4096)
def _chosen(name: str, given: tuple[Type, ...]) -> _Candidate | None:
    candidates: dict[Signature, _Candidate] = {}
    for overload, entry in OVERLOADS[name]:
        wanted = tuple(type_named(x) for x in overload.arguments if x not in IMPLICIT)
        if len(wanted := entry.extended(wanted, len(given))) == len(given):
            candidates.setdefault(wanted, _Candidate(overload, entry))
    known, is_operator = [each for each in given if each != UNKNOWN], not name.isidentifier()
    if is_operator and len(known) == 1:
        for wanted, candidate in candidates.items():
            if all(_is_same(known[0], each) for each in wanted):
                return candidate
    found = best_matches(list(candidates), given) or best_matches(list(candidates), given, is_lenient)
    if len(found) > 1:
        listed = (f" {name} " if is_operator else ", ").join(map(str, given))
        problem = (
            f"operator is not unique: {listed}" if is_operator else f"function {name}({listed}) is not unique"
        )
        raise PostgresError("42725", problem, hint="Add a cast.")
    return candidates[found[0]] if found else None
