"""Query sets give the oracle's answers, beside writes and on every layout."""

from random import Random

import numpy as np
import pytest

from crescando.engine import kernels
from crescando.engine.expressions.aggregate import finish
from crescando.engine.kernels.query_sets import count_members, list_members
from crescando.engine.kv.engine import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.engine.scan.match import domains, query_sets
from crescando.engine.statement.shape import Aggregate, Kind, Shape
from crescando.schema import DataType
from crescando.types import FULL_RING
from tests.engine.differential import Play, Shares
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import scaled

INT64, FLOAT64, STRING = DataType.INT64, DataType.FLOAT64, DataType.STRING
VALUES = {
    "small": (INT64, [-3, 0, 1, 2, 40]),
    "wide": (INT64, [-(2**63), -7, 0, 10**12, 2**63 - 1]),
    "real": (FLOAT64, [float("-inf"), -1.5, -0.0, 0.0, 5e-324, 0.1, float("inf"), float("nan")]),
    "tag": (STRING, ["", "ab", "abc", "bä", "c"]),
}


@pytest.fixture
def taken(monkeypatch):
    """Use query sets on small tables, and record how many operations they take."""
    sizes, add = [], query_sets.QuerySets.add

    def recording(self, plan, matcher, places):
        is_taken = add(self, plan, matcher, places)
        sizes.append(len(places) * is_taken)
        return is_taken

    monkeypatch.setattr(query_sets.QuerySets, "add", recording)
    monkeypatch.setattr(query_sets, "ROWS_MIN", 1)
    monkeypatch.setattr(query_sets, "PATH_COST_MIN", -1e9)
    monkeypatch.setattr(query_sets, "INTERVAL_OPERATIONS_MIN", 1)
    monkeypatch.setattr(domains, "ROWS_PER_VALUE", 1)
    return sizes


def test_random_batches_equal_the_oracle(kernel_set, taken):
    for seed in range(scaled(3, 60)):
        game = Play(seed, plain=seed % 3 == 0, others=(1 + seed % 3,))
        for _ in range(4):
            game.next_batch(Shares(), 30)
        game.close()
    assert sum(taken)


def _predicate(bench, rng, names, depth=2):
    if depth:
        term = apply(rng.choice(["and", "or"]), *(_predicate(bench, rng, names, depth - 1) for _ in "ab"))
    else:
        names.append(name := rng.choice([*VALUES]))
        op = rng.choice(["=", "<>", "<", "<=", ">", ">="])
        term = apply(op, bench.col(name), par(len(names) - 1, VALUES[name][0]))
    return apply("not", term) if rng.random() < 0.3 else term


def _counts(engine):
    rng, bench = Random(5), Bench(table(*((name, kind) for name, (kind, _) in VALUES.items())))
    bench.engine = engine
    engine.set_arcs([FULL_RING])
    engine.create_table(bench.schema)

    def draw(names):
        return [rng.choice([None, *VALUES[name][1]]) for name in names]

    bench.load(*((k, *draw(VALUES)) for k in range(150)))
    batch = []
    for _ in range(12):
        where = _predicate(bench, rng, names := [])
        count = Shape(Kind.READ, 1, 1, where, (), (Aggregate("count", None, "n"),))
        batch += [bench.operation(count, *draw(names)) for _ in range(12)]
        update = bench.update_shape(where, small=par(len(names), INT64))
        batch.append(bench.operation(update, *draw(names), rng.randrange(100)))
    counts = {}
    for part in bench.run(*batch).partials:
        counts.update(
            zip(part.number.tolist(), finish(part.states[0], len(part.number)).to_list(), strict=True)
        )
    return counts, engine.digest(1, FULL_RING)


def test_counts_and_updates_on_extreme_values_equal_the_reference_engine(kernel_set, taken):
    assert _counts(ScanEngine(64)) == _counts(KvEngine())
    assert sum(taken) == 12 * 13


def test_wrong_codes_would_be_found(taken, monkeypatch):
    monkeypatch.setattr(domains.Domain, "codes", lambda self, source: np.zeros(source.n_rows, np.int32))
    assert _counts(ScanEngine(64)) != _counts(KvEngine())


def test_an_atom_that_fails_on_a_value_leaves_the_shape_to_other_paths(taken):
    bench = Bench(table(("v", INT64)))
    bench.load(*((k, k % 3 - 1) for k in range(30)))
    quotient = apply(">", apply("div", par(0, INT64), bench.col("v")), par(1, INT64))
    read = bench.operation(
        bench.read_shape(apply("or", quotient, apply("=", bench.col("k"), par(1, INT64)))), 6, 0
    )
    assert "division by zero" in bench.failure(read).text
    assert taken == [0]


@pytest.mark.parametrize("n_rows", [0, 1, 224, 225, 1_000])
def test_members_are_counted_and_listed(kernel_set, n_rows):
    sets = np.random.default_rng(n_rows).integers(0, 2**64, n_rows, np.uint64) | np.uint64(1 << 63)
    bits = (sets[:, None] >> np.arange(64, dtype=np.uint64)) & np.uint64(1)
    assert kernels.selected(count_members)(sets).tolist() == bits.sum(axis=0).tolist()
    assert np.array_equal(kernels.selected(list_members)(sets, int(bits.sum())), bits.nonzero())


def test_intervals_are_exact_for_constants_of_another_type(kernel_set, taken):
    cents, mills = DataType.decimal(18, 2), DataType.decimal(18, 3)
    stored = [None, 1 - 10**18, -150, 0, 10, 11, 10**18 - 1]
    constants = {
        INT64: [-(2**63), -2, 0, 2**63 - 1],
        mills: [1 - 10**18, 100, 105],
        FLOAT64: [float("-inf"), -1.5, 0.1, 1e300, float("nan")],
    }

    def answers(engine):
        bench = Bench(table(("price", cents)))
        bench.engine = engine
        engine.set_arcs([FULL_RING])
        engine.create_table(bench.schema)
        bench.load(*enumerate(stored))
        found = []
        for kind, values in constants.items():
            for op in ("=", "<", "<=", ">"):
                where = apply("not", apply(op, bench.col("price"), par(0, kind)))
                found += [sorted(bench.read(where, value, names=("k",))) for value in values]
        return found

    assert answers(ScanEngine()) == answers(KvEngine())
    assert all(taken)
    assert taken
