"""Specializes a query for its *switches*: the tests of constants and parameters that select a condition.

Applications write an optional filter as ``$1 = '' OR status = $1``. No planner can use that for a key, a
range or an inner join, so each combination of the switches' values gets a plan without them.
"""

from __future__ import annotations

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from typing import Any

from crescando.sql.bound import Bound
from crescando.sql.postgres.branches import combines_rows
from crescando.sql.postgres.known_values import Inexact, known_value
from crescando.sql.tree import Node, Parsed, connected, literal

FORMS_MAX = 32
"""The plans of one query. Further combinations share the one with all its switches."""

_Truths = tuple[bool | None, ...]
"""Whether each switch is true, or None if that is not known."""

_numbers = count()


def _new_key() -> tuple[str, int]:
    """Return a key for the plan cache that, unlike an object's identity, never recurs."""
    return "translation", next(_numbers)


class Forms:
    """A statement, and its forms without switches. `build` returns it with a new tree."""

    def __init__(self, text: str, build: Callable[[], Parsed], *, has_switches: bool) -> None:
        self.general = Bound(text, _new_key(), build)
        self._switches = [each.copy() for each in switches_of(build().tree)] if has_switches else []
        self._known: dict[_Truths, Bound] = {}

    def for_values(self, parameters: Sequence[Any]) -> Bound:
        """Return the form for some values of its parameters."""
        if not self._switches:
            return self.general
        truths = tuple([_truth(each, parameters) for each in self._switches])
        if truths not in self._known and len(self._known) < FORMS_MAX:
            build = partial(_specialized, self.general.build, truths)
            self._known[truths] = Bound(self.general.text, _new_key(), build)
        return self._known.get(truths, self.general)


def _truth(switch: Node, parameters: Sequence[Any]) -> bool | None:
    """In a condition, NULL has the same effect as false."""
    value = known_value(switch, parameters).value
    return bool(value) if value is None or type(value) is bool else None


def switches_of(tree: Node) -> list[Node]:
    """Return the switches of a bound query, in an order that its copies share."""
    return [each for node, name in _clauses(tree) for each in _switches(node.args[name], can_select=False)]


def _clauses(tree: Node) -> list[tuple[Node, str]]:
    """Return each node that has a condition on rows, with the name of that argument."""
    named = ((node, {"where": "this", "join": "on"}.get(node.key, "")) for node in tree.walk())
    return [
        (node, name) for node, name in named if node.args.get(name) and not combines_rows(node.args[name])
    ]


def _switches(test: Node, *, can_select: bool) -> Iterator[Node]:
    if test.key in ("paren", "and", "or") or _is_choice(test):
        for each in _operands(test):
            yield from _switches(each, can_select=can_select or test.key in ("or", "case"))
    elif can_select and known_value(test).value is not Inexact.UNKNOWN:
        yield test


def _is_choice(test: Node) -> bool:
    return test.key == "case" and not test.this


def _operands(test: Node) -> Sequence[Node]:
    if test.key == "case":
        parts = [part for each in test.args["ifs"] for part in (each.this, each.args["true"])]
        return [*parts, test.args["default"]] if test.args.get("default") else parts
    return [test.this] if test.key == "paren" else test.expressions


def _specialized(build: Callable[[], Parsed], truths: _Truths) -> Parsed:
    parsed = build()
    known = dict(zip(switches_of(parsed.tree), truths, strict=True))
    for node, name in _clauses(parsed.tree):
        found = _simplified(node.args[name], known)
        node.args[name] = literal(found) if isinstance(found, bool) else found
    parsed.tree.linked()
    return parsed


def _simplified(test: Node, known: Mapping[Node, bool | None]) -> Node | bool:
    """Return a condition that is true for the same rows, or whether it is true for all."""
    if (truth := known.get(test)) is not None:
        return truth
    if test.key == "paren":
        return _simplified(test.this, known)
    if test.key in ("and", "or"):
        operands, decisive = [_simplified(each, known) for each in test.expressions], test.key == "or"
        if any(each is decisive for each in operands):
            return decisive
        others = [each for each in operands if isinstance(each, Node)]
        return connected(test.key, others) if others else not decisive
    if not _is_choice(test):
        return test
    for branch in test.args["ifs"]:
        if (is_taken := _simplified(branch.this, known)) is not False:
            return _simplified(branch.args["true"], known) if is_taken is True else test
    return _simplified(test.args["default"], known) if test.args.get("default") else False
