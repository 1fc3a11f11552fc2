"""Scalar functions: known values in both engines, and agreement of the engines on edge cases."""

import datetime as dt
import math
from decimal import Context, Decimal
from functools import cache
from itertools import product
from random import Random

import numpy as np
import pytest

from crescando.catalog.datatypes.datetimes import DATE_MAX, DATE_MIN, TIMESTAMP_MAX, TIMESTAMP_MIN
from crescando.compute.expressions import arithmetic
from crescando.compute.expressions.evaluate import evaluate
from crescando.compute.expressions.power import power
from crescando.compute.expressions.values import from_column, to_column
from crescando.compute.functions import FUNCTIONS
from crescando.compute.scalar.operators import operator_for
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.functions import OPERATORS, STRING_LENGTH_MAX, TEMPORAL, Cause, result_type
from crescando.compute.statement.shape import Kind, Projection, Shape
from crescando.engine.kv import KvEngine
from crescando.engine.scan.engine import ScanEngine
from crescando.errors import TypeMismatchError
from crescando.schema import DataType as T
from crescando.sql.constant import to_stored
from crescando.types import FULL_RING
from tests.engine.generator import as_column
from tests.engine.workbench import Bench, apply, par, table
from tests.scale import quick_cover, scaled

day, at = dt.date.fromisoformat, dt.datetime.fromisoformat
INVALID, HUGE = Cause.INVALID_ARGUMENT, 2**63 - 1

# The operator (or the target of a cast), its arguments, and the result.
KNOWN = [
    ("trim", " \ta ", "\ta"),
    ("trim", "xyaxby", "yx", "axb"),
    ("ltrim", " a ", "a "),
    ("rtrim", " a ", " a"),
    ("replace", "aaa", "aa", "b", "ba"),
    ("replace", "ab", "", "x", "ab"),
    ("replace", "a" * 2000, "a", "b" * 2000, Cause.OVERFLOW),
    ("strpos", "é𝄞x", "x", 3),
    ("strpos", "a", "b", 0),
    ("strpos", "", "", 1),
    ("left", "héllo", 2, "hé"),
    ("left", "héllo", -2, "hél"),
    ("right", "héllo", 0, ""),
    ("right", "héllo", -2, "llo"),
    ("right", "héllo", HUGE, "héllo"),
    ("lpad", "7", 4, "ab", "aba7"),
    ("lpad", "long", 2, "lo"),
    ("rpad", "7", 3, "7  "),
    ("rpad", "7", 3, "", "7"),
    ("rpad", "7", -1, ""),
    ("lpad", "7", HUGE, Cause.OVERFLOW),
    ("reverse", "a𝄞é", "é𝄞a"),
    ("repeat", "ab", 2, "abab"),
    ("repeat", "ab", -1, ""),
    ("repeat", "", HUGE, ""),
    ("repeat", "ab", STRING_LENGTH_MAX, Cause.OVERFLOW),
    ("split_part", "a,,c", ",", 3, "c"),
    ("split_part", "a,,c", ",", -3, "a"),
    ("split_part", "a,c", ",", 3, ""),
    ("split_part", "a,c", "", 1, "a,c"),
    ("split_part", "a", ",", 0, INVALID),
    ("starts_with", "abc", "a_", False),
    ("ends_with", "abc", "bc", True),
    ("contains", "a%c", "%", True),
    ("like", "abc", "a%", True),
    ("like", "5%", "5!%", "!", True),
    ("like", "50", "5!%", "!", False),
    ("like", "!x", "!!_", "!", True),
    ("like", "%", "%%", "%", True),
    ("like", "ab", "a!", "!", INVALID),
    ("like", "a", "a", "!!", INVALID),
    ("ilike", "École", "éC%", True),
    ("ilike", "ß", "ss", False),
    ("ilike", "X%", "xX%", "X", True),
    ("round", Decimal("-2.675"), 2, Decimal("-2.680")),
    ("round", 2.675, 2, 2.67),
    ("round", 2.5, 3.0),
    ("round", 0.49999999999999994, 0.0),
    ("round", 1250, -2, 1300),
    ("round", HUGE, -1, Cause.OVERFLOW),
    ("round", 1.7e308, -308, Cause.OVERFLOW),
    ("trunc", Decimal("-2.679"), 2, Decimal("-2.670")),
    ("trunc", 0.29, 2, 0.29),
    ("trunc", -1.9, -1.0),
    ("trunc", HUGE, -1, HUGE - 7),
    ("ceil", Decimal("-1.99"), Decimal("-1")),
    ("ceil", Decimal("1.01"), Decimal("2")),
    ("ceil", 1.5, 2.0),
    ("ceil", HUGE, HUGE),
    ("sign", Decimal("-0.01"), -1),
    ("sign", 0.5, 1.0),
    ("sqrt", Decimal("2.25"), 1.5),
    ("sqrt", -1, INVALID),
    ("power", 10, 22, 1e22),
    ("power", -2, -3, -0.125),
    ("power", 81, 0.25, 3.0),
    ("power", 0, 0, 1.0),
    ("power", 0, -1, INVALID),
    ("power", -8, 0.5, INVALID),
    ("power", 10, 309, Cause.OVERFLOW),
    ("power", 10, -400, 0.0),
    ("greatest", HUGE - 1, None, HUGE, HUGE),
    ("greatest", None, None, None),
    ("least", Decimal("1.50"), 1, Decimal("1.00")),
    ("least", math.nan, 1.0, 1.0),
    ("greatest", "B", "b", "a", "b"),
    ("add_months", day("2024-01-31"), 1, day("2024-02-29")),
    ("add_months", at("1968-02-29 23:30"), -12, at("1967-02-28 23:30")),
    ("add_months", day("9999-12-01"), 1, Cause.OUT_OF_RANGE),
    ("add_micros", at("2024-01-01 00:00Z"), -1, at("2023-12-31 23:59:59.999999Z")),
    ("add_micros", at("2024-01-01"), HUGE, Cause.OUT_OF_RANGE),
    ("micros_between", at("2024-01-01 00:00"), at("2024-01-01 00:01"), -60_000_000),
    ("extract_week", day("2021-01-03"), 53),
    ("extract_isoyear", day("2021-01-03"), 2020),
    ("extract_isodow", day("2021-01-03"), 7),
    ("extract_doy", at("2024-12-31 23:00"), 366),
    ("extract_quarter", day("2024-09-30"), 3),
    ("extract_epoch", at("1969-12-31 23:59:58.5"), Decimal("-1.500000")),
    ("trunc_week", at("2021-01-03 10:00"), at("2020-12-28")),
    ("trunc_quarter", day("2024-09-30"), day("2024-07-01")),
    ("trunc_second", at("1969-12-31 23:59:58.5"), at("1969-12-31 23:59:58")),
    (T.TIMESTAMP_NTZ, "2024-03-01 10:00", at("2024-03-01 10:00")),
    (T.TIMESTAMP_NTZ, "2024-03-01 10:00Z", Cause.INVALID_CONVERSION),
    (T.TIMESTAMP_NTZ, at("2024-03-01 10:00+02"), at("2024-03-01 08:00")),
    (T.TIMESTAMP_NTZ, day("2024-03-01"), at("2024-03-01")),
    (T.TIMESTAMP, "2024-03-01", at("2024-03-01 00:00Z")),
    (T.TIMESTAMP, "2024-03-01 10:00+02", at("2024-03-01 08:00Z")),
    (T.DATE, at("1969-12-31 23:00"), day("1969-12-31")),
    (T.STRING, day("0001-01-01"), "0001-01-01"),
    (T.STRING, at("2024-03-01 10:00:00.250"), "2024-03-01 10:00:00.25"),
    (T.STRING, at("2024-03-01 10:00Z"), "2024-03-01 10:00:00+00"),
]


def physical(value):
    if isinstance(value, dt.datetime):
        since = value - dt.datetime(1970, 1, 1, tzinfo=value.tzinfo and dt.UTC)
        return T.TIMESTAMP if value.tzinfo else T.TIMESTAMP_NTZ, since // dt.timedelta(microseconds=1)
    if isinstance(value, dt.date):
        return T.DATE, (value - day("1970-01-01")).days
    if isinstance(value, Decimal):
        scale = -value.as_tuple().exponent
        return T.decimal(18, scale), int(value.scaleb(scale))
    return {str: T.STRING, float: T.FLOAT64, bool: T.BOOL}.get(type(value), T.INT64), value


def applied(op, arguments):
    return apply("cast", *arguments, to=op) if isinstance(op, T) else apply(op, *arguments)


@pytest.fixture(params=[ScanEngine, KvEngine])
def loaded(request):
    def load(kinds, rows):
        bench = Bench(table(*((f"c{place}", kind) for place, kind in enumerate(kinds))))
        bench.engine = request.param()
        bench.engine.set_ranges([FULL_RING])
        bench.engine.create_table(bench.schema)
        bench.load(*((key, *row) for key, row in enumerate(rows)))
        return bench

    return load


@quick_cover
@pytest.mark.parametrize("case", KNOWN, ids=lambda case: str(case[0]))
def test_known_values(loaded, case):
    op, *arguments, expected = case
    kinds, row = zip(*map(physical, arguments), strict=True)
    bench = loaded(kinds, [row, [None] * len(row)])
    term = applied(op, [bench.col(f"c{place}") for place in range(len(row))])
    if isinstance(expected, Cause):
        failed = bench.failure(bench.operation(Shape(Kind.READ, 1, 1, None, (Projection("v", term),))))
        assert expected.message in repr(failed)
    else:
        kind, value = physical(expected)
        assert (term.type, bench.compute(term)) == (kind, [value, None])


def test_escaped_patterns_that_share_a_scan(loaded):
    bench = loaded([T.STRING], [(f"{n}{end}",) for n in range(200) for end in ("%", "!x")])
    shape = bench.read_shape(apply("like", bench.col("c0"), par(0, T.STRING), par(1, T.STRING)), "c0")
    results = bench.run(*(bench.operation(shape, f"{n}!%", "!") for n in range(100)))
    found = [value for rows in results.rows for value in rows.columns[0].to_list()]
    assert found == [f"{n}%" for n in range(100)]


INSTANTS = [TIMESTAMP_MIN, TIMESTAMP_MAX, -1, 0, 1_706_745_599_999_999, 1_609_668_000_000_000]
EDGES = {
    T.BOOL: [False, True],
    T.INT8: [-128, -2, -1, 0, 1, 2, 3, 127],
    T.INT64: [-HUGE - 1, -19, -18, -1, 0, 1, 2, 13, 1250, HUGE],
    T.FLOAT32: [-2.5, 0.0, float(np.float32(0.29)), math.nan],
    T.FLOAT64: [-math.inf, -1.0, -0.5, 0.0, 5e-324, 0.29, 1.0, 2.675, 3.0, 1.7e308, math.inf, math.nan],
    T.decimal(9, 2): [-999_999_999, -150, 0, 1, 200, 255],
    T.decimal(18, 18): [1 - 10**18, -1, 0, 5 * 10**17],
    T.STRING: ["", " a ", "a", "A%", "%", "_", "a%a", "é𝄞", "2024-02-29"],
    T.BYTES: [b"", b"a", b"\xff"],
    T.DATE: [DATE_MIN, DATE_MAX, -1, 18_630, 19_753, 19_782, 20_087],
    T.TIMESTAMP: INSTANTS,
    T.TIMESTAMP_NTZ: INSTANTS,
}


_ADDRESSES = "0.0.0.0/0 10.0.0.0/8 255.255.255.255 ::1"
SPELLED = {
    "vardecimal": "0 -1 1.50 0.001 NaN 1e30 -123456789012345678901.5",
    "time": "00:00 12:30:00.5 24:00",
    "interval": "0 P1M P-1DT3H P178000000Y PT-2562047788H PT0.000001S",
    "inet": _ADDRESSES,
    "cidr": _ADDRESSES,
}


@cache
def edges(kind):
    own = kind.descriptor
    if kind.value in SPELLED:
        return list(map(own.parse, SPELLED[kind.value].split()))
    if own.element:
        items = list(map(own.element.descriptor.unpack or (lambda x: x), edges(own.element)))
        return list(map(own.pack, ([], [None], items[:1], items[-2:], [*items, None])))
    if kind is T.STRING:
        return [*EDGES[kind], '{"a": [1, null]}', "[]", "day"]
    return [own.parse("0"), to_stored(own.sample, kind)] if kind.is_packed else EDGES.get(kind, [-1, 0, 1, 9])


def signatures(op):
    """Yield a sample of the argument types, of which the declared ones include the packed types."""
    declared = [each.arguments for each in FUNCTIONS[op].signatures] if op in FUNCTIONS else []
    if op == "array_map":  # A further argument gives the type of its result.
        declared = [(*each, each[0]) for each in declared]
    plain, random = list(plain_signatures(op)), Random(1)
    yield from random.sample(plain, min(len(plain), scaled(12, 3000)))
    yield from random.sample(declared, min(len(declared), scaled(4, 40)))


def plain_signatures(op):
    least, most = (1, 1) if isinstance(op, T) else OPERATORS[op].arity
    for n in range(least, min(most, 3) + 1):
        for kinds in product(EDGES, repeat=n):
            try:
                result_type("cast", kinds, op) if isinstance(op, T) else result_type(op, kinds)
            except TypeMismatchError:
                continue
            yield kinds


class Arguments:
    """A frame whose parameters are lists of values; a list of one value is a constant."""

    def __init__(self, lists, n_rows):
        self.lists, self.n_rows = lists, n_rows

    def parameter(self, term):
        return from_column(as_column(term.type, self.lists[term.index]))


def comparable(value):
    return repr(value + 0.0 if isinstance(value, float) else value)


@quick_cover
@pytest.mark.parametrize("op", [*sorted(set(OPERATORS) - {"in"}), *TEMPORAL, T.STRING], ids=str)
def test_engines_agree_on_edge_values(op, kernel_set):
    random, found = Random(1), list(signatures(op))
    assert found
    for kinds, n_rows in product(found, scaled((0, 1, 41), (0, 1, 40, 41))):
        term = applied(op, [par(place, kind) for place, kind in enumerate(kinds)])
        sizes = [n_rows if n_rows == 40 else random.choice((1, n_rows)) for _ in kinds]
        lists = [random.choices([None, *edges(kind)], k=n) for kind, n in zip(kinds, sizes, strict=True)]
        with np.errstate(all="ignore"):
            value = evaluate(term, Arguments(lists, n_rows)).broadcast(n_rows)
        for row, result in enumerate(to_column(value).to_list()):
            arguments = tuple(each[row % len(each)] for each in lists)
            cause = 0 if value.error is None else value.error[row]
            expected = compile_term(term, {}, arguments)(())
            assert expected is not Cause.INTERNAL, (kinds, arguments)
            assert comparable(Cause(cause) if cause else result) == comparable(expected), (kinds, arguments)


@pytest.mark.parametrize(
    ("op", "function"), [("round", arithmetic.round_half_away), ("trunc", arithmetic.truncate)]
)
def test_float_rounding_near_boundaries(op, function):
    random = np.random.default_rng(1)
    digits = random.integers(-2, 24, 5_000)
    values = np.floor(10 ** random.uniform(0, 17, 5_000)) / 2 / 10.0**digits
    exact = operator_for(apply(op, par(0, T.FLOAT64), par(1, T.INT64)))
    for near in (values, -values, np.nextafter(values, 0), np.nextafter(values, np.inf)):
        assert function(near, digits)[0].tolist() == list(map(exact, near.tolist(), digits.tolist()))


def test_power_equals_high_precision_decimal_arithmetic():
    random, context = np.random.default_rng(1), Context(prec=50)
    bases = np.exp(random.uniform(-1, 1, 1_000) * 10 ** random.uniform(-10, 2, 1_000))
    exponents = random.uniform(-700, 700, 1_000) / np.log(bases)
    expected = [float(context.power(Decimal(x), Decimal(y))) for x, y in zip(bases, exponents, strict=True)]
    assert power(bases, exponents)[0].tolist() == expected
