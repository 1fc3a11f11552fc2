"""The scalar, vectorised and compiled forms of the row hashes agree, and their results never change."""

from random import Random

import numpy as np
import pytest

from crescando.compute.expressions import row_hash
from crescando.compute.expressions.row_hash import (
    former_hash_row,
    former_hash_rows,
    hash_each,
    hash_row,
    hash_rows,
)
from crescando.compute.expressions.values import Value, from_column
from crescando.compute.statement.shape import column_of
from crescando.schema import DataType

ROWS = [(1, "a", None), ("", b"\0", 2.5), ("é" * 100, None, -0.0)]


def value_of(kind: DataType, items: list[object]) -> Value:
    return from_column(column_of(kind, items))


def test_logged_operators_keep_their_results():
    assert [former_hash_row(7, *row) for row in ROWS] == [
        -9045802445380657938,
        -2469343145376263724,
        -7712191036117443178,
    ]
    assert [hash_row(7, *row) for row in ROWS] == [
        -5452849267262259543,
        -8264506794667909869,
        -5528955583788503312,
    ]


@pytest.mark.parametrize("longest", [20, 300])
@pytest.mark.parametrize("n_distinct", [3, 200])
@pytest.mark.parametrize("n_seeds", [1, 5])
def test_all_forms_agree(kernel_set, longest, n_distinct, n_seeds):
    random, n_rows = Random(longest + n_distinct), 100
    strings = ["".join(random.choices("ab\0", k=random.randrange(longest))) for _ in range(n_distinct)]
    choices = {
        DataType.STRING: [*strings, "é"],
        DataType.BYTES: [each.encode() for each in strings],
        DataType.INT64: [0, -1, 1 << 62],
        DataType.INT32: [-7, 7],
        DataType.BOOL: [True, False],
        DataType.FLOAT64: [0.0, -0.0, float("nan"), 0.1],
        DataType.FLOAT32: [0.5, float("inf")],
    }
    columns = {kind: random.choices([*items, None], k=n_rows) for kind, items in choices.items()}
    seeds = [random.randrange(n_seeds) - 3 for _ in range(n_rows)]
    rows = [(*row, "constant") for row in zip(*columns.values(), strict=True)]
    values = [
        value_of(DataType.INT64, seeds[:1] if n_seeds == 1 else seeds),
        *(value_of(kind, items) for kind, items in columns.items()),
        value_of(DataType.STRING, ["constant"]),
    ]
    for vectorised, scalar in (hash_rows, hash_row), (former_hash_rows, former_hash_row):
        expected = [scalar(seed, *row) for seed, row in zip(seeds, rows, strict=True)]
        assert vectorised(values).data.tolist() == expected
    assert hash_each(9, rows) == [hash_row(9, *row) for row in rows]


def test_similar_strings_have_different_hashes():
    words = "12345678", "abcdefgh", "\0" * 8, "\0", ""
    strings = {a + b + c for a in words for b in words for c in words}
    assert len({hash_row(0, each) for each in strings}) == len(strings)
    assert len({hash_row(0, *row) for row in [("a", ""), ("", "a"), ("a", None), (None, "a")]}) == 4


def test_no_string_becomes_a_python_object(kernel_set, monkeypatch):
    strings = value_of(DataType.STRING, [f"booking {n}" for n in range(1_000)])
    monkeypatch.delattr(row_hash, "_hash_string")
    monkeypatch.delattr(type(strings.get_dictionary().strings), "to_list")
    assert len(np.unique(hash_rows([value_of(DataType.INT64, [1]), strings]).data)) == 1_000
