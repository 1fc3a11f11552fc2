"""The vectorised forms of frequent reporting expressions give the results of the scalar evaluator."""

from collections import Counter
from datetime import datetime, timedelta
from decimal import Decimal, localcontext
from random import Random
from unittest.mock import Mock, patch

import pytest

import crescando
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.column_rows import ColumnRows
from crescando.client.execution.clauses import sort_and_slice
from crescando.compute.expressions import wide
from crescando.compute.expressions.values import to_column
from crescando.compute.expressions.work import WORK
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.functions import Cause, result_type
from crescando.compute.statement.shape import Apply, ColumnRef, Parameter
from crescando.errors import CrescandoError
from crescando.expressions.values.columns import column_from_list
from crescando.schema import ColumnDef, DataType
from tests.compute.expressions.test_wide import numbers
from tests.scale import quick_cases, scaled

INT, BOOL = DataType.INT64, DataType.BOOL


def apply(op, *args, target=None):
    return Apply(op, args, result_type(op, [each.type for each in args], target))


class Rows:
    def __init__(self):
        self.columns = []

    def add(self, kind, values):
        self.columns.append(column_from_list(values, ColumnDef("x", kind)))
        return ColumnRef(len(self.columns) - 1, kind)

    def check(self, term, parameters=()):
        """Compare both evaluators, and return whether the vectorised one needed no scalar function."""
        before = WORK.calls
        value = ColumnRows(self.columns, len(self.columns[0])).evaluated(term, parameters)
        is_vectorised = WORK.calls - before < len(self.columns[0]) // 50 + 1  # Kernels count their bytes.
        found = to_column(value).to_list()
        for row in [] if value.error is None else value.error.nonzero()[0]:
            found[row] = Cause(value.error[row])
        scalar = compile_term(term, {n: n for n in range(len(self.columns))}, parameters)
        assert found == list(map(scalar, zip(*(x.to_list() for x in self.columns), strict=True)))
        return is_vectorised


@quick_cases(every=3)
@pytest.mark.parametrize("op", wide.ROUNDINGS)
def test_rounded_quotients_next_to_integers_and_halves(op):
    n_fused = 0
    for seed in range(n_seeds := scaled(100, 3000)):
        rng, rows = Random(seed), Rows()
        n_digits = rng.choice([3, 9, 15, 16, 16, 17, 18])
        dividends, divisors = [None, 1, None, 0], [0, 0, 1, None]
        for _ in range(30):
            divisor = rng.randrange(1, 10 ** rng.randint(1, n_digits))
            halves = rng.randrange(2 * 10**n_digits // divisor)
            dividends.append(rng.choice([-1, 1]) * (halves * divisor // 2 + rng.choice([-1, 0, 1])))
            divisors.append(rng.choice([-1, 1]) * divisor)
        operands = [
            rows.add(VARDECIMAL, [x and Decimal(x).scaleb(-scale) for x in units])
            for units, scale in zip((dividends, divisors), rng.choices([0, 0, 0, 1, 6], k=2), strict=True)
        ]
        arguments = [apply("div", *operands)]
        if op in ("numeric_round", "numeric_trunc") and seed % 2:
            arguments.append(rows.add(INT, [rng.choice([None, -1, 0, 2, 6, 17])] * len(divisors)))
        long_division = Mock(wraps=wide.OPERATORS["div"])
        with patch.dict(wide.OPERATORS, div=long_division):
            rows.check(apply(op, *arguments))
        n_fused += not long_division.called
    assert n_seeds / 4 < n_fused < n_seeds


def test_a_long_quotient_is_rounded_before_its_floor_is_taken():
    rows = Rows()
    quotient = apply("div", rows.add(VARDECIMAL, [Decimal(9 * 10**16 - 1)]), rows.add(INT, [3]))
    rows.check(apply("numeric_floor", quotient))


@pytest.mark.parametrize("outlier", [0, 1, 300, -(2**63), 2**63 - 1])
def test_buckets_with_a_value_that_the_sample_misses(outlier):
    rows, values = Rows(), [600 * (n % 50 - 20) for n in range(500)]
    values[1] = outlier
    assert rows.check(apply("widen", rows.add(INT, values)))


def test_variances_and_their_quotients():
    n_vectorised = 0
    for seed in range(n_seeds := scaled(40, 1000)):
        rng, rows = Random(seed), Rows()
        values = [x for x in numbers(rng, VARDECIMAL, 30) if x is not None]
        groups = [rng.choices(values[: rng.choice([1, 30])], k=rng.randrange(5)) for _ in range(40)]
        with localcontext(prec=1000):
            total = rows.add(VARDECIMAL, [sum(each) if each else None for each in groups])
            squares = rows.add(VARDECIMAL, [Decimal(sum(x * x for x in each)) for each in groups])
        count = rows.add(INT, [len(each) * rng.choice([1, 1, 1, 1, 0, -1, 2**40]) for each in groups])
        options = [rows.add(BOOL, [bool(seed & bit)] * len(groups)) for bit in (1, 2)]
        variance = apply("numeric_variance", count, total, squares, *options)
        n_vectorised += rows.check(variance)
        rows.check(apply("div", variance, apply("div", total, count)))
    assert n_vectorised > n_seeds / 3  # The other squares have too many digits to be unpacked.


@pytest.mark.parametrize("years", [(2023, 2024), (1, 1900, 2000, 9999)])
def test_ages_and_clock_fields_at_the_ends_of_months(years):
    rng, rows = Random(0), Rows()

    def timestamp():
        start = datetime(rng.choice(years), rng.randint(1, 12), 1)
        micros = rng.choice([0, 1, 86_399_999_999, rng.randrange(86_400_000_000)])
        return start + timedelta(rng.choice([0, 1, 27, 28, 29, 30]), microseconds=micros)

    a, b = (rows.add(DataType("timestamp_ntz"), [None, *(timestamp() for _ in range(3000))]) for _ in "ab")
    assert rows.check(apply("age", a, b))
    assert rows.check(apply("canonical", apply("age", a, b)))
    for op in ("extract_epoch", "extract_hour", "extract_minute", "extract_second", "trunc_week"):
        assert rows.check(apply(op, a))


@pytest.mark.parametrize("n_bits", [8, 16, 32, 64])
def test_integers_as_strings(n_bits):
    rng, rows, bound = Random(0), Rows(), 1 << n_bits - 1
    values = [rng.randrange(-bound, bound) >> rng.randrange(n_bits) for _ in range(300)]
    column = rows.add(DataType(f"int{n_bits}"), [None, 0, 100, -bound, bound - 1, *values])
    assert rows.check(apply("cast", column, target=DataType.STRING))


@pytest.mark.parametrize("op", ["like", "ilike"])
def test_patterns_with_an_escape_character(op):
    rng, rows = Random(0), Rows()
    strings = ["".join(rng.choices("aAb%_!é", k=rng.randrange(5))) for _ in range(300)]
    constants = (Parameter(n, DataType.STRING) for n in range(2))
    term = apply(op, rows.add(DataType.STRING, [None, *strings]), *constants)
    assert rows.check(term, ("%a_b%", "!"))
    for pattern in (None, *strings[:25]):
        for escape in ("!", "%", "A", "", "??", None):
            rows.check(term, (pattern, escape))


@pytest.mark.parametrize("extra", ["0.00", "NaN", "1.000", "-1e60", "123456789012345678901.00"])
def test_many_wide_decimals_sort_as_their_stored_forms(extra):
    rng = Random(0)
    values = [Decimal(rng.randrange(-3000, 3000)).scaleb(-2) for _ in range(2000)]
    column = column_from_list([Decimal(extra), None, Decimal("1.00"), *values], ColumnDef("x", VARDECIMAL))
    for is_descending, limit in ((False, None), (True, 5)):
        (found,) = sort_and_slice([column], [(column, is_descending)], limit)
        expected = sorted(column.to_list(), key=lambda x: x or b"", reverse=is_descending)
        assert found.to_list() == expected[:limit]


def test_a_unique_index_on_buckets():
    with crescando.open() as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric)")
        store.sql("CREATE UNIQUE INDEX ON t ((floor(n / 2.50) * 2.50))")
        store.sql("INSERT INTO t VALUES (1, 5), (2, 0.000)")
        with pytest.raises(CrescandoError) as raised:
            store.sql("INSERT INTO t VALUES (3, 7.499)")
        assert raised.value.sqlstate == "23505"
        store.sql("INSERT INTO t VALUES (3, 1), (4, 7.5), (5, 8) ON CONFLICT DO NOTHING")
        assert store.sql("SELECT id FROM t ORDER BY 1").rows() == [(1,), (2,), (4,)]


def test_computed_keys_group_equal_numbers_and_keep_their_scale():
    one_scale = ["floor(n / 7.5) * 7.5", "abs(-round(n, 2)) + id % 2", "ceil(n) % 3.0", "floor(n) * $1"]
    with crescando.open(storages=2) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, n numeric)")
        values = [None, *map(Decimal, ["1", "1.0", "1.00", "0", "0.0", "-7.5", "15", "-0.001"])]
        store.table("t").insert(list(enumerate(values * 9))).result()
        for key in [*one_scale, "floor(n) * n", "abs(n) + 1", "round(n, id % 3) * 2", "n::text::numeric * 2"]:
            parameters = [Decimal("2.50")] if "$1" in key else []
            keys = [x for (x,) in store.sql(f"SELECT {key} FROM t", parameters).rows()]
            groups = store.sql(f"SELECT {key}, count(*) FROM t GROUP BY 1 ORDER BY 1", parameters).rows()
            assert groups == sorted(Counter(keys).items(), key=lambda each: (each[0] is None, each[0]))
            assert {str(x) for x, _ in groups} <= set(map(str, keys))
        for key in one_scale[:3]:
            assert "canonical" not in str(store.sql(f"EXPLAIN SELECT {key} FROM t GROUP BY 1").rows())
