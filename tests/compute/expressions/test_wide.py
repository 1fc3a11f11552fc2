"""Wide decimals: the stored form, NumPy's arithmetic against Python's, and the paths that keep them fast."""

from decimal import Decimal, localcontext
from random import Random
from unittest.mock import patch

import numpy as np
import pyarrow as pa
import pytest

import crescando
from crescando.catalog.datatypes.vardecimal import VARDECIMAL, canonical, pack, unpack
from crescando.client.data.column_rows import ColumnRows
from crescando.compute.expressions import evaluate, unpacked, wide_sums
from crescando.compute.expressions.decimal128 import from_decimal128, to_decimal128
from crescando.compute.expressions.values import to_column
from crescando.compute.expressions.wide_scalars import divide
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.functions import Cause, result_type
from crescando.compute.statement.shape import Apply, ColumnRef
from crescando.errors import CrescandoError
from crescando.expressions.values.columns import column_from_list
from crescando.schema import ColumnDef, DataType
from tests.scale import scaled

MONEY, WIDEST, PRICE = DataType.decimal(19, 4), DataType.decimal(38, 10), DataType.decimal(15, 2)
INT, FLOATS = DataType.INT64, (DataType.FLOAT64, DataType.FLOAT32)


def numbers(rng, kind, n_rows):
    """Return numbers of a random size, rich in zeros, ties and carries."""
    most = min(kind.precision or 70, rng.choice([3, 9, 18, 19, 38, 70]))
    largest_scale = rng.choice([0, 2, 9, 20, 56])

    def one():
        digits = "".join(rng.choices(rng.choice(["0123456789", "9", "05", "0001"]), k=rng.randint(1, most)))
        scale = kind.scale if kind.precision else rng.randint(0, largest_scale)
        if kind.is_float:
            return float(f"{rng.choice('+-')}1{digits[:3]}.{digits[3:15]}5e-{scale % 9}")
        if kind is INT:
            return max(-(2**63), min(int(rng.choice("+-") + digits), 2**63 - 1))
        return Decimal(f"{rng.choice('+-')}{digits}e-{scale}")

    return [one() if rng.random() < 0.95 else None for _ in range(n_rows)]


def test_stored_values_sort_as_numbers_and_keep_their_scale():
    rng = Random(0)
    values = [x for _ in range(60) for x in numbers(rng, VARDECIMAL, 20) if x is not None]
    assert sorted(values, key=pack) == sorted(values)
    assert [str(unpack(pack(x))) for x in values] == [str(x or x.copy_abs()) for x in values]
    assert len({canonical(pack(x)) for x in values}) == len(set(values))


def random_term(rng, columns, n_rows, depth):
    def column(kind, values):
        columns.append(column_from_list(values, ColumnDef("x", kind)))
        return ColumnRef(len(columns) - 1, kind)

    def apply(op, *args, target=None):
        return Apply(op, args, result_type(op, [each.type for each in args], target))

    def inner():
        if depth:
            return apply("widen", random_term(rng, columns, n_rows, rng.randrange(depth)))
        kind = rng.choice([VARDECIMAL, VARDECIMAL, MONEY, WIDEST, PRICE, INT, *FLOATS])
        return apply("widen", column(kind, numbers(rng, kind, n_rows)))

    match rng.randrange(8):
        case 0:
            ops = ["neg", "canonical", *(f"numeric_{x}" for x in ("abs", "sign", "floor", "ceil", "key"))]
            return apply(rng.choice(ops), inner())
        case 1:
            places = column(
                INT, rng.choices(rng.sample([-20, -1, 0, 1, 2, 3, 25], rng.choice([1, 3])), k=n_rows)
            )
            return apply(rng.choice(["numeric_round", "numeric_trunc"]), inner(), places)
        case 2:
            return apply("cast", inner(), target=rng.choice([MONEY, WIDEST, PRICE, INT, *FLOATS]))
        case 3:
            branches = (apply("cast", inner(), target=VARDECIMAL) for _ in range(2))
            return apply(rng.choice(["coalesce", "greatest", "least"]), *branches)
        case 4:
            x = apply("cast", inner(), target=VARDECIMAL)
            exponent = column(VARDECIMAL, [Decimal(rng.choice([2, 3]))] * n_rows)
            return rng.choice([apply("numeric_sqrt", x), apply("numeric_power", x, exponent)])
    return apply(rng.choice(["+", "-", "*", "div", "div", "%", "numeric_compare"]), inner(), inner())


def test_columns_give_the_results_of_single_values(kernel_set):
    for seed in range(scaled(100, 10_000)):
        rng, columns = Random(seed), []
        n_rows = rng.choice([0, 1, 3, 24, 24])
        term = random_term(rng, columns, n_rows, rng.randrange(3))
        if seed % 8 == 1:
            term = Apply("cast", (term,), DataType.STRING)
        value = ColumnRows(columns, n_rows).evaluated(term)
        found = to_column(value).to_list()
        for row in [] if value.error is None else value.error.nonzero()[0]:
            found[row] = Cause(value.error[row])
        scalar = compile_term(term, dict(enumerate(range(len(columns)))), ())
        assert found == list(map(scalar, zip(*(x.to_list() for x in columns), strict=True))), (seed, term)


@pytest.mark.parametrize("kind", [MONEY, WIDEST])
def test_arrow_round_trip(kind, kernel_set):
    for seed in range(20):
        values = numbers(Random(seed), kind, 30)
        column = column_from_list(values, ColumnDef("x", kind))
        array = to_decimal128(pa, column)
        assert array.to_pylist() == values
        assert from_decimal128(array[3:], kind).to_list() == column.to_list()[3:]


def filled(store, n_rows):
    rng = Random(1)
    store.sql("CREATE TABLE t (id int PRIMARY KEY, g int, n numeric, m numeric(19,4), p numeric(15,2))")
    rows = {"id": np.arange(n_rows), "g": np.arange(n_rows) % 40}
    for name, scales in (("n", (0, 1, 3)), ("m", (4,)), ("p", (2,))):
        values = (Decimal(rng.randrange(-(10**6), 10**11)).scaleb(-rng.choice(scales)) for _ in range(n_rows))
        rows[name] = [x if rng.random() < 0.9 else None for x in values]
    store.table("t").insert(rows).result()


@pytest.mark.parametrize(("options", "n_rows"), [({"storages": 2}, 3000), ({"engine": "kv"}, 200)])
def test_sums_and_means_follow_writes(options, n_rows):
    with crescando.open(**options) as store, localcontext(prec=3000):
        filled(store, n_rows)
        for written in ("1.5", "1e-20", "-1e200", "NaN"):
            store.sql(f"UPDATE t SET n = '{written}' WHERE id = 100")
            rows = store.sql("SELECT id, g, n, m, p FROM t").rows()
            totals = "SELECT sum(n), avg(n), sum(m), avg(m), sum(p), avg(p) FROM t WHERE id >= $1"
            for n_groups, tail in ((1, ""), (40, " GROUP BY g ORDER BY g")):
                handles = {low: store.sql_nowait(totals + tail, [low]) for low in range(8)}
                for low in (0, 7):
                    for g, found in enumerate(handles[low].result().rows()):
                        group, expected = [x for x in rows if x[0] >= low and x[1] % n_groups == g], []
                        for values in ([x[n] for x in group if x[n] is not None] for n in (2, 3, 4)):
                            total = sum(values)
                            expected += (
                                total,
                                total if total.is_nan() else divide(total, Decimal(len(values))),
                            )
                        assert list(map(str, found)) == list(map(str, expected))


@pytest.fixture(scope="module")
def store():
    with crescando.open() as opened:
        filled(opened, 3000)
        yield opened


@pytest.mark.parametrize(
    "query",
    [
        "SELECT sum(p * (1 - p) * (1 + g)), avg(p), stddev(p) FROM t",
        "SELECT sum(n), avg(m) FROM t WHERE id % 2 = 0 GROUP BY g % 3",
        "SELECT sum(round(p / m * 100, 2)) FROM t WHERE n / 3 > 0.5 AND p * g < m",
        "SELECT sum(CASE WHEN g < 9 THEN p * m ELSE 0 END), sum(p::float8::numeric) FROM t",
        "SELECT count(*) FROM t WHERE p * m IS NOT NULL AND m > 5",
        "SELECT sum(a.p * b.n) FROM t a JOIN t b ON a.g = b.id",
        "SELECT sum(a.p / b.m), avg(a.p / b.m) FROM t a JOIN t b ON a.g = b.id GROUP BY a.g % 3",
        "SELECT count(*) FROM t a WHERE p < (SELECT 0.2 * avg(p) FROM t WHERE g = a.g)",
        "SELECT count(*) FROM t WHERE g IN (SELECT g FROM t GROUP BY g HAVING sum(p) > 300)",
    ],
)
def test_ordinary_values_are_neither_packed_nor_computed_one_by_one(store, query):
    with (
        patch.object(unpacked, "_packed", wraps=unpacked._packed) as packed,
        patch.object(evaluate, "_by_value", wraps=evaluate._by_value) as by_value,
        patch.object(wide_sums, "irregular_digits", wraps=wide_sums.irregular_digits) as irregular,
    ):
        assert all(each.result().rows()[0][0] for each in [store.sql_nowait(query) for _ in range(6)])
    assert all(call.args[0].n_rows <= 3 for call in packed.call_args_list)
    assert not by_value.called
    assert not irregular.called


@pytest.mark.parametrize(
    "expression", ["1e1000", "1e-1001", "1e600 * 1e600", "1e-600 * 1e-600", "p * p * p * p"]
)
def test_a_value_beyond_the_limits_is_refused(store, expression):
    with pytest.raises(CrescandoError) as raised:
        store.sql(f"SELECT {expression} FROM t")
    assert raised.value.sqlstate == "22003"


def test_a_plan_serves_constants_of_any_size(store):
    bounds = [*map(Decimal, ["5", "5e6", "5000000.00000001", "-1e30", "1e30", "7.25"])]
    for term in ("n", "m", "p * g", "p / 3"):
        values = [x for (x,) in store.sql(f"SELECT {term} FROM t").rows() if x is not None]
        for bound in (*bounds, values[1]):
            for op, test in (("<", bound.__gt__), ("=", bound.__eq__)):
                expected = [(sum(map(test, values)),)]
                assert store.sql(f"SELECT count(*) FROM t WHERE {term} {op} $1", [bound]).rows() == expected
                assert store.sql(f"SELECT count(*) FROM t WHERE {term} {op} {bound:f}").rows() == expected


@pytest.mark.parametrize("term", ["p * g", "n / 7", "round(m / 1e6)"])
def test_extremes_and_first_rows_of_computed_values(store, term):
    rows = sorted(x for x in store.sql(f"SELECT {term}, id FROM t").rows() if x[0] is not None)
    for source in ("t", "t JOIN (SELECT id AS k FROM t) u ON k = id"):
        query = f"SELECT min({term}), max({term}) FROM {source} WHERE id >= 0"
        for handle in [store.sql_nowait(query) for _ in range(6)]:
            assert handle.result().rows() == [(rows[0][0], rows[-1][0])]
    assert store.sql(f"SELECT {term}, id FROM t ORDER BY 1, 2 LIMIT 5").rows() == rows[:5]


def test_each_group_of_a_shared_sum_has_its_own_scale():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY)")
        store.table("t").insert({"id": np.arange(300_000)}).result()
        term = "CASE id WHEN 20 THEN 0.50 WHEN 299998 THEN 0.250 ELSE 1 END"
        query = f"SELECT sum({term}) FROM t WHERE id <> $1 GROUP BY id % 3 ORDER BY id % 3"
        for handle in [store.sql_nowait(query, [3 * n]) for n in range(8)]:
            assert [str(x) for (x,) in handle.result().rows()] == ["99999", "99999.250", "99999.50"]


def test_wide_columns_in_writes_and_expressions():
    with crescando.open() as store:
        store.sql(
            "CREATE TABLE t (m decimal(19,4) PRIMARY KEY, n vardecimal, w decimal(30,2), d decimal(18,3))"
        )
        store.sql("INSERT INTO t VALUES (999999999999999.9999, 1.50, 1.005, 1), (-2, 7, NULL, 2)")
        store.sql("UPDATE t SET w = round(w * 1.1, 2), n = n * 1.0 + d WHERE m > 0.00001")
        tripled = store.table("t").update("m > 0", "w = w * 3.001", returning="w").result()
        divided = store.table("t").update("m > 0", "w = w / 3.001", returning="w").result()
        assert [each.returned.column("w") for each in (tripled, divided)] == [
            [Decimal("3.33")],
            [Decimal("1.11")],
        ]
        (row,) = store.sql("SELECT m + 1, n, w, d, n / 3, sqrt(n * 10), abs(-w) FROM t WHERE n = 2.5").rows()
        assert (
            " ".join(map(str, row))
            == "1000000000000000.9999 2.500 1.11 1.000 0.83333333333333333333 5.000000000000000 1.11"
        )
        assert store.table("t").count(crescando.col("m") * crescando.col("n") == -14) == 1
