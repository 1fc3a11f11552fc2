"""The vectorised string functions return what those for single values do, without calling them."""

from random import Random
from unittest.mock import patch

import pytest

from crescando.compute.expressions import string_parts
from crescando.compute.functions import vectors
from crescando.schema import DataType
from tests.compute.expressions.test_vectorised import check

STRING, BYTES, INT = DataType.STRING, DataType.BYTES, DataType.INT64
N_ROWS = 40


def constant(value):
    return STRING if isinstance(value, str) else INT, [value] * N_ROWS


def generated(alphabet):
    rng = Random(0)
    return ["", None, *("".join(rng.choices(alphabet, k=rng.randrange(9))) for _ in range(N_ROWS - 2))]


@pytest.fixture(params=["ab ,", "ab ,é😀"])
def strings(request):
    return STRING, generated(request.param)


def test_no_python_runs_for_each_row(strings, monkeypatch):
    monkeypatch.setattr(string_parts, "ARROW_ROWS_MIN", N_ROWS)
    rng = Random(1)
    starts, counts = ((INT, [None, *rng.choices(range(low, 10), k=N_ROWS - 1)]) for low in (-9, 0))
    with patch.object(vectors, "map_distinct", side_effect=AssertionError):
        for op in "substr", "left", "right":
            for number in starts, *map(constant, (-2, 0, 3, 99)):
                check(op, strings, number)
        check("substr", strings, starts, counts)
        check(
            "substr_for",
            (BYTES, [None if x is None else x.encode() for x in strings[1]]),
            constant(2),
            counts,
        )
        sparse = STRING, [rng.choice([None, "", "é"]) for _ in range(N_ROWS)]
        for separator in map(constant, ("", ", ")):
            check("concat_ws", separator, strings)
            check("concat_ws", separator, sparse, strings, sparse)
        for op in "lpad", "rpad":
            for length in 0, 3, 12:
                check(op, strings, constant(length))
                check(op, strings, constant(length), constant("xyz"))
        for op in "trim", "ltrim", "rtrim":
            check(op, strings)
            check(op, strings, constant("ab "))
        for sought in map(constant, ("a", "ab", "é", " ,b", "absent, and long")):
            for op in "strpos", "contains", "starts_with", "ends_with":
                check(op, strings, sought)
            for new in "", "ü", "abab":
                check("replace", strings, sought, constant(new))
            for number in -9, -2, -1, 1, 2, 9:
                check("split_part", strings, sought, constant(number))


def test_irregular_arguments(strings):
    for number in map(constant, (-(2**63), -1, 0, 2**63 - 1)):
        for op in "substr", "left", "right", "lpad":
            check(op, strings, number)
        check("substr", strings, number, number)
        check("split_part", strings, constant(","), number)
    for other in *map(constant, ("", "aa", "é")), (STRING, generated("ab")):
        for op in "strpos", "contains", "starts_with", "ends_with", "trim":
            check(op, strings, other)
        check("replace", (STRING, generated("aaab")), other, constant("x"))
        check("split_part", (STRING, generated("aaab")), other, constant(2))
        check("rpad", strings, constant(6), other)
        check("concat_ws", other, strings, strings)
    for op in "trim", "strpos", "contains":
        check(op, constant(""), constant("a"))
