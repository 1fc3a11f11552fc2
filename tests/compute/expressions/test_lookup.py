"""The operator ``lookup`` in both evaluators, also with lists that no client would send."""

import random

import numpy as np
import pytest

from crescando.compute.expressions.constants import Constants, as_value
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.expressions.values import to_column
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.shape import Apply, ColumnRef, Kind, Parameter, Projection, Shape
from crescando.engine.validate import validate_shape
from crescando.errors import StatementError
from crescando.schema import ColumnDef, DataType, TableSchema

INT, STRING = DataType.INT64, DataType.STRING
KEY, KEYS = ColumnRef(0, INT), Parameter(0, INT, True)


def lookup(kind):
    return Apply("lookup", (KEY, KEYS, Parameter(1, kind, True)), kind)


class Rows:
    def __init__(self, keys):
        self.n_rows, self._keys = len(keys), as_value(keys, INT)

    def column(self, column_id):
        return self._keys


def test_the_last_match_wins_and_nulls_are_skipped():
    found = compile_term(lookup(STRING), {0: 0}, ((1, None, 2, 1, 3), ("a", "b", None, "c")))

    assert [found((key,)) for key in (1, 2, 3, 4, None)] == ["c", "b", None, None, None]


@pytest.mark.parametrize(("kind", "values"), [(STRING, ["", "a", "b"]), (DataType.FLOAT32, [0.5, -2.0])])
def test_both_evaluators_agree(kind, values):
    rng, keys = random.Random(1), [None, -1, 0, 1, 2, 3]
    for _ in range(100):
        operations = [
            tuple(tuple(rng.choices(each, k=rng.randint(0, 5))) for each in (keys, [None, *values]))
            for _ in range(3)
        ]
        mixed = np.array(rng.choices(range(3), k=len(keys)))
        for owners in (mixed, 1):
            frame = RowFrame(Rows(keys), Constants([operations]), None, owners, Evaluator())
            pairs = zip(keys, np.broadcast_to(owners, len(keys)), strict=True)
            expected = [compile_term(lookup(kind), {0: 0}, operations[at])((key,)) for key, at in pairs]
            assert to_column(evaluate(lookup(kind), frame)).to_list() == expected


@pytest.mark.parametrize(
    "args",
    [(KEY, KEYS), (KEY, KEYS, KEY), (KEY, KEYS, KEYS), (KEY, KEYS, Parameter(1, STRING)), (KEYS, KEYS, KEYS)],
)
def test_malformed_calls_are_refused(args):
    schema = TableSchema("t", (ColumnDef("k", INT, True, 0),), "k")

    def read(term):
        return Shape(Kind.READ, schema.id, schema.version, projections=(Projection("x", term),))

    validate_shape(read(lookup(STRING)), schema)
    with pytest.raises(StatementError):
        validate_shape(read(Apply("lookup", args, STRING)), schema)
