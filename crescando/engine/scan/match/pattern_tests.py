"""Recognizes tests by LIKE or a regular expression that one pass of automata decides for all operations.

Benchmark for the threshold: ``bench-shared``.
"""

from collections.abc import Callable
from itertools import repeat
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.datatypes.registry import DataError
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.patterns import Automata, LikeAutomata
from crescando.compute.expressions.values import Value
from crescando.compute.regex.columns import RegexAutomata
from crescando.compute.regex.program import compiled
from crescando.compute.statement.shape import Apply, Parameter, Term
from crescando.engine.validate import columns_of

OPERATORS = frozenset({"like", "ilike", "regexp_like", "collated_regexp_like"})

_SIZE_MAX = 1_000
"""No string that is short enough for automata exceeds the `bytes_max` of such a pattern."""

_CHECKS_PER_CALL = 32
"""Arrow checks about this many strings in the time of one call of a Python function."""


class PatternTest(NamedTuple):
    """The tested string, the automata of a range of operations, and their most Python calls per string."""

    subject: Term
    automata: Callable[[int, int], Automata]
    n_calls: int = 0


class _NoColumns(NamedTuple):
    n_rows: int

    def column(self, column_id: int) -> Value:
        raise KeyError(column_id)


def recognized(term: Apply, constants: Constants, evaluator: Evaluator) -> PatternTest | None:
    """Return the test for a call of one of `OPERATORS`, unless a pattern is unsuitable, NULL or invalid."""
    subject, *rest = term.args
    if any(map(columns_of, rest)):
        return None
    arguments = [_strings(each, constants, evaluator) for each in rest]
    if any(None in each for each in arguments):
        return None
    if term.op in ("like", "ilike"):
        patterns, ignore_case = arguments[0], term.op == "ilike"
        if rest[1:] or not all(LikeAutomata.fit(each, ignore_case=ignore_case) for each in patterns):
            return None
        return PatternTest(subject, lambda a, b: LikeAutomata(patterns[a:b], ignore_case=ignore_case))
    collations = arguments.pop(1) if term.op == "collated_regexp_like" else repeat("")
    flags = arguments[1] if arguments[1:] else repeat("")
    try:
        programs = list(map(compiled, arguments[0], flags, collations))
    except DataError:
        return None
    if any(each.size > _SIZE_MAX for each in programs):
        return None
    n_checks = sum(1 if x.is_plain else _CHECKS_PER_CALL for x in programs if not x.approximation.is_exact)
    return PatternTest(subject, lambda a, b: RegexAutomata(programs[a:b]), n_checks // _CHECKS_PER_CALL)


def _strings(term: Term, constants: Constants, evaluator: Evaluator) -> list[Any]:
    """Return a constant expression for each operation, with None if any is NULL or an ERROR."""
    if isinstance(term, Parameter):
        return constants.items(term.index)
    frame = RowFrame(_NoColumns(constants.n), constants, None, np.arange(constants.n), evaluator)
    value = evaluate(term, frame).broadcast(constants.n)
    return value.get_dictionary().decode(value.data) if value.known().all() else [None]
