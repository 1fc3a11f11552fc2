"""Specializes a query for its *switches*: the tests of constants and parameters that select a clause.

Applications write an optional filter as ``$1 = '' OR status = $1``, and an optional sort key as
``CASE WHEN $2 = 'date' THEN day END``. No planner can use those for a key, a range, an inner join or a page,
so each combination of the switches' values gets a plan without them.
"""

from collections.abc import Callable, Iterator, Mapping, Sequence
from functools import partial
from itertools import count
from typing import TYPE_CHECKING, Any

from crescando.common.lazy import lazy_import
from crescando.sql.bound import Bound
from crescando.sql.tree import Node, Parsed, connected, literal

if TYPE_CHECKING:
    from crescando.sql.postgres.branches import combines_rows
    from crescando.sql.postgres.known_values import Inexact, known_value
else:
    lazy_import(globals(), "crescando.sql.postgres.branches", "combines_rows")
    lazy_import(globals(), "crescando.sql.postgres.known_values", "Inexact", "known_value")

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
    nodes = list(tree.walk())
    found = [each for node, name in _clauses(nodes) for each in _switches(node.args[name], can_select=False)]
    keys = (key for query in _sorted_queries(nodes) for key in query.args["order"].expressions)
    return found + [each for key in keys for each in _switches_of_value(_sorted_value(key))]


def _clauses(nodes: Sequence[Node]) -> list[tuple[Node, str]]:
    """Return each node that has a condition on rows, with the name of that argument."""
    named = ((node, {"where": "this", "join": "on"}.get(node.key, "")) for node in nodes)
    return [
        (node, name) for node, name in named if node.args.get(name) and not combines_rows(node.args[name])
    ]


def _sorted_queries(nodes: Sequence[Node]) -> list[Node]:
    """Return the SELECTs whose sort keys can change without an effect on their other clauses."""
    return [x for x in nodes if x.key == "select" and x.args.get("order") and _has_independent_order(x)]


def _has_independent_order(query: Node) -> bool:
    if query.args.get("distinct"):
        return False
    if not (group := query.args.get("group")):
        return not combines_rows(query.args["order"])
    # A key of the groups, which may be the position of an output, must still match its copy in ORDER BY.
    return not any(_switches_of_value(x) for each in (group, *query.expressions) for x in each.walk())


def _sorted_value(key: Node) -> Node:
    """Return the expression of a sort key, without the call that applies a collation."""
    value: Node = key.this.unnest()
    return value.expressions[0].unnest() if _is_collation_key(value) else value


def _is_collation_key(value: Node) -> bool:
    return value.key == "function" and value.this == "collation_key"


def _switches_of_value(value: Node) -> list[Node]:
    """Return the switches that select the result of a CASE."""
    if not _is_choice(value):
        return []
    found = [x for each in value.args["ifs"] for x in _switches(each.this, can_select=True)]
    results = [*(each.args["true"] for each in value.args["ifs"]), value.args.get("default")]
    return found + [x for each in results if each for x in _switches_of_value(each.unnest())]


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
    nodes = list(parsed.tree.walk())
    for query in _sorted_queries(nodes):
        keys = [x for each in query.args["order"].expressions if (x := _selected_key(each, known))]
        query.args["order"] = Node("order", expressions=keys) if keys else None
    for node, name in _clauses(nodes):
        found = _simplified(node.args[name], known)
        node.args[name] = literal(found) if isinstance(found, bool) else found
    parsed.tree.linked()
    return parsed


def _selected_key(key: Node, known: Mapping[Node, bool | None]) -> Node | None:
    """Reduce a sort key to the branch that its switches select. Return None if that is a constant."""
    written = _sorted_value(key)
    value = _selected(written, known)
    if value is written:
        return key
    if value is None or _is_constant(value):
        return None
    if _is_collation_key(call := key.this.unnest()):
        call.args["expressions"] = [value, *call.expressions[1:]]
    else:
        key.args["this"] = value
    return key


def _is_constant(value: Node) -> bool:
    """Among these are all keys that would be taken for the position of an output."""
    while value.key in ("paren", "cast", "neg"):
        value = value.this
    return value.key in ("literal", "null", "placeholder")


def _selected(value: Node, known: Mapping[Node, bool | None]) -> Node | None:
    """Return the result of a CASE as far as switches select it, or None for an omitted ELSE."""
    if not _is_choice(value):
        return value
    for branch in value.args["ifs"]:
        if (is_taken := _simplified(branch.this, known)) is not False:
            return _selected(branch.args["true"].unnest(), known) if is_taken is True else value
    return _selected(value.args["default"].unnest(), known) if value.args.get("default") else None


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
    if (result := _selected(test, known)) is None:
        return False
    return result if result is test or _is_choice(result) else _simplified(result, known)
