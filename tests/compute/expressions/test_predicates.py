"""Predicates fused by numexpr select the same rows as the NumPy evaluator."""

from random import Random

import numpy as np
import pytest

from crescando.compute.expressions import predicates
from crescando.compute.expressions.constants import Constants, as_value
from crescando.compute.expressions.evaluate import conjunction, matches, satisfied
from crescando.compute.expressions.frame import RowFrame
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.shape import ColumnRef
from crescando.schema import DataType
from tests.compute.expressions.test_fused import recorded
from tests.engine.differential import Shares
from tests.engine.test_differential import play
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import scaled

EDGES = [
    (DataType.INT8, [-128, 0, 1, 127]),
    (DataType.INT32, [-(2**31), 0, 1, 2**24 + 1]),
    (DataType.INT64, [-(2**63), 0, 1, 2**32, 2**53, 2**53 + 1, 2**63 - 1]),
    (DataType.decimal(9, 2), [-1, 0, 1, 10, 100]),
    (DataType.FLOAT32, [np.nan, -np.inf, 0.0, float(np.float32(0.1)), 2.0**24]),
    (DataType.FLOAT64, [np.nan, np.inf, -np.inf, -0.0, 0.0, 0.1, 2.0**53]),
    (DataType.STRING, ["a", "a\0", "", "é"]),
    (DataType.BOOL, [False, True]),
]


class Edges:
    """Two columns of each type, the second with NULLs. The last piece of a program has one row."""

    n_rows = 2_001

    def __init__(self, random):
        columns = [
            as_value(random.choices(values + nulls, k=self.n_rows), kind)
            for kind, values in EDGES
            for nulls in ([], [None])
        ]
        self.column = columns.__getitem__


def operand(random, place):
    kind = EDGES[place][0]
    return random.choice((ColumnRef(2 * place, kind), ColumnRef(2 * place + 1, kind), par(place, kind)))


def predicate(random, depth):
    if random.random() < 0.2:
        return apply("not", predicate(random, depth))
    if depth:
        parts = [predicate(random, depth - 1) for _ in range(random.choice((2, 3)))]
        return apply(random.choice(("and", "or")), *parts)
    place = random.randrange(len(EDGES))
    if random.random() < 0.1:
        return random.choice((operand(random, 7), apply("is_null", operand(random, place))))
    other = random.randrange(6) if place < 6 and random.random() < 0.5 else place
    op = random.choice(("=", "<>", "<", "<=", ">", ">="))
    return apply(op, operand(random, place), operand(random, other))


def frame_of(random, source):
    constants = Constants([[tuple(random.choice([*values, None]) for _, values in EDGES)]])
    return RowFrame(source, constants, None, 0, Evaluator())


def check(terms, frame):
    with np.errstate(all="ignore"):
        found = satisfied(terms, frame)
        np.testing.assert_equal(found, matches(conjunction(terms, frame), frame.n_rows), err_msg=str(terms))
    return found


@pytest.mark.parametrize(("depth", "n_cases"), [(1, 300), (2, 60), (3, 15), (6, 1)])
def test_edge_values(depth, n_cases, monkeypatch):
    random, programs = Random(depth), recorded(monkeypatch)
    source = Edges(random)
    for _ in range(scaled(n_cases, 10 * n_cases)):
        check((predicate(random, depth),), frame_of(random, source))
    assert len(programs) > n_cases // 2


def test_deep_predicates_are_split():
    random = Random(0)
    term = predicate(random, 0)
    for level in range(190):
        term = apply(("and", "or")[level % 2], predicate(random, 0), term)
    check((term,), frame_of(random, Edges(random)))


def test_errors_are_reported():
    random, column = Random(0), ColumnRef(4, DataType.INT64)
    terms = apply(">", apply("+", column, column), column), apply("=", column, column)
    _, errors = check(terms, frame_of(random, Edges(random)))
    assert errors.any()


@pytest.mark.parametrize("n_rows", [100, 2_000, 20_000])
def test_explain_names_the_evaluator_that_runs(n_rows, kernel_set, monkeypatch):
    kind = DataType.INT64
    bench = Bench(table(("a", kind), ("b", kind)), 1 << 16)
    bench.load(*((k, k % 7, k % 11) for k in range(n_rows)))
    k, a, b = (apply("=", bench.col(name), par(0, kind)) for name in "kab")
    either, run, runs = apply("or", a, b), Evaluator.run, []
    monkeypatch.setattr(Evaluator, "run", lambda *arguments: runs.append(1) or run(*arguments))
    is_fused = n_rows == 2_000 or (n_rows > 2_000 and kernel_set == "numpy")
    for where, expected in (
        (either, "numexpr" if is_fused else "numpy"),
        (apply("and", b, either), "numexpr" if n_rows == 20_000 else "numpy"),
        (apply("and", k, either), "numpy"),
        (apply("and", a, b), kernel_set),
    ):
        explained = bench.engine.explain(bench.read_shape(where), (3,))
        runs.clear()
        bench.read(where, 3)
        assert (explained.evaluator, bool(runs)) == (expected, expected == "numexpr")
        assert f"with {expected}:" in str(explained)


def test_random_batches(kernel_set, monkeypatch):
    monkeypatch.setattr(predicates, "ROWS_MIN", 1)
    programs = recorded(monkeypatch)
    for seed in range(310_000, scaled(310_003, 310_030)):
        play(seed, Shares(), (), 6)
    assert any("|" in text for text in programs)
