"""Variances and covariances are exact up to their last roundings, whatever computes their sums."""

import math
from fractions import Fraction
from random import Random

import pytest

import crescando
from crescando.compute.functions import moments
from crescando.errors import TypeMismatchError
from crescando.spec import ClusterSpec
from tests.compute.compiled import using
from tests.sql.paths import in_storage

QUERY = "SELECT g, regr_sxx(y, x), regr_sxy(y, x), regr_syy(y, x), corr(y, x) FROM t GROUP BY g ORDER BY g"


def generated():
    """Return the pairs of each group. There are enough groups for the vectorised forms."""
    rng = Random(0)
    kinds = [
        lambda: rng.gauss(0, 1),
        lambda: 1e9 + rng.random(),
        lambda: 1.7e15 + rng.randrange(3),
        lambda: rng.choice([0.1, math.nextafter(0.1, 1)]),
        lambda: 1e-60 * (1e9 + rng.random()),
        lambda: 0.1,
    ]
    return [[(y(), x()) for _ in range(30)] for y in kinds for x in kinds]


def comoment(xs, ys):
    xs, ys = list(map(Fraction, xs)), list(map(Fraction, ys))
    return float(sum(x * y for x, y in zip(xs, ys, strict=True)) - sum(xs) * sum(ys) / len(xs))


def results(groups, seed, **options):
    rows = [{"g": g, "y": y, "x": x} for g, pairs in enumerate(groups) for y, x in pairs]
    Random(seed).shuffle(rows)
    with crescando.open(**options) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, g int, y float8, x float8)")
        store.table("t").insert([{"id": n, **row} for n, row in enumerate(rows)]).result()
        return in_storage(store, QUERY).rows()


def test_large_offsets_do_not_cancel_and_the_layout_has_no_effect(monkeypatch):
    groups = generated()
    with using("numba"):
        found = results(groups, 0)
    for (_, *comoments, correlation), pairs in zip(found, groups, strict=True):
        ys, xs = zip(*pairs, strict=True)
        expected = [comoment(xs, xs), comoment(xs, ys), comoment(ys, ys)]
        assert comoments == pytest.approx(expected, rel=1e-15, abs=0)
        assert (correlation is None) == (len(set(xs)) == 1 or len(set(ys)) == 1)
    monkeypatch.setattr(moments, "_BLOCK_GROUPS", 5)
    with using("numpy"):
        assert results(groups, 1, spec=ClusterSpec(storages=3)) == found


@pytest.mark.parametrize("engine", ["scan", "kv"])
def test_arguments(engine):
    with crescando.open(spec=ClusterSpec(engine=engine)) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, s text)")
        store.sql("INSERT INTO t VALUES (0, '1'), (1, '2'), (2, '3')")
        query = "SELECT var_pop(6 / id) FILTER (WHERE id > 0), variance(7), regr_count(id, NULL) FROM t"
        assert store.sql(query).rows() == [(2.25, 0.0, 0)]
        assert store.sql("SELECT var_pop(DISTINCT id / 2) FROM t").rows() == [(0.25,)]
        assert store.sql("SELECT var_pop(id * ?) FROM t WHERE id > 0", [4]).rows() == [(4.0,)]
        with pytest.raises(TypeMismatchError):
            store.sql("SELECT stddev(s) FROM t")
