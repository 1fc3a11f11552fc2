"""Matches strings against a list of LIKE patterns or regular expressions, with one pass for many of them."""

from collections.abc import Sequence

import numpy as np

from crescando.catalog.datatypes.registry import DataError
from crescando.compute import guard
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.patterns import STRING_BYTES_MAX, Automata, LikeAutomata
from crescando.compute.expressions.values import Value, distinct_codes
from crescando.compute.expressions.work import KERNEL_BYTES_PER_CALL, WORK
from crescando.compute.functions.registry import FUNCTIONS
from crescando.compute.functions.vectors import on_columns
from crescando.compute.kernels.base import I64
from crescando.compute.regex.columns import RegexAutomata
from crescando.schema import DataType

OPERATORS = ("like", "ilike", "regexp_like", "collated_regexp_like")

_PATTERNS_PER_PASS = 64
"""It bounds the memory for the automata's states, and the time between checks for cancellation."""


def match_counts(op: str, strings: Value, patterns: Sequence[str], options: Sequence[str]) -> I64 | None:
    """Return for how many patterns ``op(string, pattern, *options)`` holds, or None if any call fails."""
    dictionary = strings.get_dictionary()
    used, index = distinct_codes(strings.data, len(dictionary))
    distinct = Value(strings.type, used, dictionary=dictionary)
    lengths = dictionary.slices(used)[2]
    is_long = lengths > STRING_BYTES_MAX
    short, long = np.flatnonzero(~is_long), np.flatnonzero(is_long)
    counts = np.zeros(len(used), np.int64)
    for start in range(0, len(patterns), _PATTERNS_PER_PASS):
        part = patterns[start : start + _PATTERNS_PER_PASS]
        try:
            automata, fitting = _automata(op, part, options)
        except DataError:
            return None
        if automata is not None and len(short):
            finals = automata.run(dictionary, used[short])
            counts[short] += sum(automata.matches(finals, n) for n in range(len(fitting)))
            WORK.calls += len(finals) * int(lengths.sum()) // KERNEL_BYTES_PER_CALL
        for pattern in part:
            guard.check()
            if len(rows := long if pattern in fitting else np.arange(len(used))):
                constants = [as_value([each], DataType.STRING) for each in (pattern, *options)]
                found = on_columns(FUNCTIONS[op], [distinct.take(rows), *constants], DataType.BOOL)
                if not found.known().all():
                    return None
                counts[rows] += found.data
    return counts[index]


def _automata(op: str, patterns: Sequence[str], options: Sequence[str]) -> tuple[Automata | None, list[str]]:
    """Return automata for the patterns that fit them, and those patterns. Raises `DataError`."""
    from crescando.compute.regex.program import compiled

    if op in ("like", "ilike"):
        escape, ignore_case = "".join(options), op == "ilike"
        fitting = [each for each in patterns if LikeAutomata.fit(each, escape, ignore_case=ignore_case)]
        return LikeAutomata(fitting, escape, ignore_case=ignore_case) if fitting else None, fitting
    collation, *flags = options if op == "collated_regexp_like" else ("", *options)
    programs = {each: compiled(each, "".join(flags), collation) for each in patterns}
    fitting = [each for each in patterns if programs[each].bytes_max >= STRING_BYTES_MAX]
    return RegexAutomata([programs[each] for each in fitting]) if fitting else None, fitting
