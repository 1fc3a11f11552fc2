"""Spares a statement the errors of branches that its constants or parameters make unreachable.

PostgreSQL removes such a branch of CASE, AND, OR or COALESCE when it plans. Here, a branch changes only if
it is refused, or converts a constant string, which the client or the store would do before any row is read.
All others stay, so their translation holds for any literals.

- If constants skip it, it becomes NULL, and their literals are pinned.
- If parameters can, each execution decides: its conversions receive NULL, and its refusal is not raised.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from dataclasses import dataclass
from functools import partial
from typing import Any

from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.aggregates import SIGNATURES
from crescando.sql.postgres import rules
from crescando.sql.postgres.bound_values import Inputs, LiteralSlot, Value, is_same, rendered
from crescando.sql.postgres.known_values import Inexact, known_value
from crescando.sql.postgres.stages import mapped
from crescando.sql.postgres.types import BOOL, FLOAT4, FLOAT8, RECORD, TIMESTAMPTZ, UNKNOWN, Type
from crescando.sql.postgres.values import NULL, common_type, converted
from crescando.sql.tree import COMPARISONS, QUERIES, Node, connected, literal

_TESTS = frozenset({"and", "or", "not", "is", "in", "between", "like", "ilike", "exists", *COMPARISONS})
_TEST_OPERATORS = ("@@", "@?", "@>", "<@", "&&", "?", "?|", "?&", "~*", "!~", "!~*")

_RANKINGS = ("ts_rank", "ts_rank_cd", "similarity", "word_similarity")
"""The missing functions that return a real, by which an optional search sorts."""


@dataclass
class ConditionalOperand:
    """An operand that has been bound, or whose `error` awaits the conditions that could skip it.

    The last three fields are what binding it has added to `Inputs.derived_uses`, `checks` and `conversions`.
    """

    node: Node
    value: Value
    error: PostgresError | None
    derived: range
    checks: range
    conversions: Sequence[Node]

    @property
    def can_fail(self) -> bool:
        """Whether it would fail the statement although no row reaches it."""
        return bool(self.error or self.derived or self.checks or self.conversions)


def can_wait(error: PostgresError, node: Node) -> bool:
    """Return whether the error of a branch is a refusal or an invalid value, and it can be omitted."""
    is_avoidable = error.sqlstate in ("0A000", "42883", "42704") or error.sqlstate.startswith("22")
    return is_avoidable and not combines_rows(node)


def combines_rows(expression: Node) -> bool:
    """Return whether a parsed expression has an aggregate, a window function or a set of its own."""
    nodes = expression.walk(lambda each: each.key in QUERIES)
    names = {each.this for each in nodes if each.key == "function"}
    return any(each in SIGNATURES or each in rules.AGGREGATES or each in rules.SETS for each in names)


def connected_tests(word: str, branches: Sequence[ConditionalOperand], inputs: Inputs) -> list[Node]:
    """Return the operands of AND or OR. Each can be skipped by any other, as in PostgreSQL."""
    if any(each.can_fail for each in branches):
        skips = [_skips(each, word == "or") for each in branches]
        all_skips, earlier = [skip for each in skips for skip in each], list[Node]()
        for branch, own in zip(branches, skips, strict=True):
            _settle(branch, earlier if own else all_skips, inputs, BOOL)  # Two must not skip each other.
            earlier += own
    return [each.value.node for each in branches]


def case_parts(
    tests: Sequence[ConditionalOperand], results: Sequence[ConditionalOperand], inputs: Inputs
) -> tuple[list[Node], list[Value]]:
    """Return the conditions and the results of CASE. The last result is that of ELSE."""
    if any(each.can_fail for each in (*tests, *results)):
        earlier: list[Node] = []
        for test, result in zip(tests, results, strict=False):
            if_true, otherwise = _skips(test, True), _skips(test, True, is_negated=True)
            _settle(test, earlier, inputs, BOOL)
            _settle(result, earlier + otherwise, inputs)
            earlier += if_true
        _settle(results[-1], earlier, inputs)
        _require_known_type(results)
    return [each.value.node for each in tests], [each.value for each in results]


def taken_branch(tests: Sequence[Node]) -> int | None:
    """Return the branch of CASE that words select, and pin them. Numbers and dates vary too often."""
    literals, taken = list[LiteralSlot](), len(tests)
    for index, test in enumerate(tests):
        known = known_value(test)
        literals += known.literals
        if isinstance(known.value, Inexact):
            return None
        if known.value:
            taken = index
            break
    if any(each.start >= 0 and each.text[:1].isdigit() for each in literals):
        return None
    for each in literals:
        each.pinned()
    return taken


def coalesced(branches: Sequence[ConditionalOperand], inputs: Inputs) -> list[Value]:
    """Return the arguments of COALESCE."""
    if any(each.can_fail for each in branches):
        earlier: list[Node] = []
        for each in branches:
            if_present = _skips(each, None, is_negated=True)
            _settle(each, earlier, inputs)
            earlier += if_present
        _require_known_type(branches)
    return [each.value for each in branches]


def _skips(branch: ConditionalOperand, value: bool | None, *, is_negated: bool = False) -> list[Node]:
    """Return the test that a branch has a value, if constants or parameters alone can make it true."""
    test = Node("is", this=branch.value.node, expression=literal(value))
    test = Node("not", this=test) if is_negated else test
    known, literals = (Inexact.UNKNOWN, ()) if branch.error else known_value(test)
    if known is True or known is Inexact.PENDING:
        return [test.copy() if branch.conversions else test]  # `_settle` changes those in place.
    # Literals that make the test true need another translation. The first one may vary otherwise.
    if known is False and (written := [each for each in literals if each.start >= 0]):
        written[0].inspected(partial(_holds_with, test, written[0].start))
        for each in written:
            if each.start != written[0].start:
                each.pinned()
    return []


def _holds_with(test: Node, start: int, spelling: str) -> bool:
    """Evaluate a test with another string for the literal at an offset."""
    respelled = test.filled(lambda slot: rendered(slot, spelling if slot.start == start else None))
    return known_value(respelled).value is True


def _settle(
    branch: ConditionalOperand, skips: Sequence[Node], inputs: Inputs, kind: Type | None = None
) -> None:
    """Adapt a branch to the conditions that each make it unreachable, or raise its error."""
    if not branch.can_fail:
        return
    skip = connected("or", [*skips, literal(False)])
    is_skipped, literals = known_value(skip)
    if is_skipped is not True and is_skipped is not Inexact.PENDING:
        if branch.error:
            raise branch.error
        return
    for each in literals:
        each.pinned()
    for index in branch.derived:
        inputs.derived_uses[index].append(partial(_holds, skip))
    for index in branch.checks:
        inputs.checks[index] = partial(_checked_unless, skip, inputs.checks[index])
    error = branch.error or _invalid_literal(branch.conversions)
    if combines_rows(branch.node) or not (error or is_skipped is True):
        for conversion in branch.conversions:
            conversion.args = mapped(conversion, partial(_guarded, skip, inputs)).args
        return
    if error and is_skipped is not True:
        inputs.checks.append(partial(_checked_unless, skip, partial(_refuse, error)))
    for node in branch.node.walk():
        if node.key == "placeholder":
            inputs.parameters.setdefault(node.value, UNKNOWN)
    kind = kind or (_declared_type(branch.node) if branch.error else branch.value.type)
    null = NULL if kind in (UNKNOWN, RECORD) else converted(NULL, kind)
    branch.value = replace(null, name=branch.value.name, is_name_weak=branch.value.is_name_weak)


def _invalid_literal(conversions: Sequence[Node]) -> PostgresError | None:
    try:
        for slot in (x for each in conversions for x in each.parts() if x.key == "slot"):
            rendered(slot)
    except PostgresError as error:
        return error
    return None


def _guarded(skip: Node, inputs: Inputs, node: Node) -> Node:
    """Replace the parameters of an expression by ones that are NULL if a condition holds."""
    if node.key != "placeholder" or node.value < 0:
        return mapped(node, partial(_guarded, skip, inputs))
    # Equal expressions must stay equal, so that an output matches its copy in GROUP BY.
    if (guard := next((each for each in inputs.guards if is_same(each, skip)), None)) is None:
        inputs.guards.append(guard := skip)
    return Node("placeholder", -1, inputs.derive(partial(_parameter_unless, guard, node.value)))


def _holds(test: Node, parameters: list[Any]) -> bool:
    return known_value(test, parameters).value is True


def _parameter_unless(skip: Node, index: int, parameters: list[Any], _session: object) -> Any:
    return None if _holds(skip, parameters) else parameters[index]


def _checked_unless(skip: Node, check: Callable[[list[Any]], None], parameters: list[Any]) -> None:
    if not _holds(skip, parameters):
        check(parameters)
        return
    with suppress(PostgresError):  # It may also convert a parameter that the tree still has.
        check(parameters)


def _refuse(error: PostgresError, _parameters: list[Any]) -> None:
    raise PostgresError(error.sqlstate, error.message, hint=error.hint, position=error.position)


def _declared_type(node: Node) -> Type:
    """Return the type of a parsed expression that cannot be bound, if it is evident."""
    node = node.unnest()
    if node.key == "cast" and isinstance(kind := node.args["to"].value, Type):
        return kind
    if node.key in _TESTS or (node.key == "operator" and node.value in _TEST_OPERATORS):
        return BOOL
    return FLOAT4 if node.key == "function" and node.this in _RANKINGS else UNKNOWN


def _require_known_type(results: Sequence[ConditionalOperand]) -> None:
    """Raise the error of a result whose unknown type could have changed that of the others."""
    for each in results:
        if each.error and each.value.type == UNKNOWN:
            others = [x.value for x in results if x.value.type != UNKNOWN or not x.value.is_null]
            kind = common_type(others, "CASE").base
            is_narrow = kind.category in ("number", "time", "array") and kind not in (FLOAT8, TIMESTAMPTZ)
            if is_narrow or not others:
                raise each.error
