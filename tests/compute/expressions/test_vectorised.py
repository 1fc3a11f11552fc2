"""Functions that run in kernels return what their forms for single values do, errors included."""

import math
from contextlib import suppress
from decimal import Decimal
from random import Random

import numpy as np
import pytest

from crescando.catalog.datatypes import STORED_AS, json
from crescando.catalog.datatypes.registry import DataError
from crescando.catalog.datatypes.vardecimal import UNROUNDED, VARDECIMAL
from crescando.client.data.column_rows import ColumnRows
from crescando.compute.expressions.aggregate import Accumulator, finish
from crescando.compute.expressions.values import Value, to_column
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.functions import Cause, result_type
from crescando.compute.statement.shape import Apply, ColumnRef
from crescando.expressions.values.columns import column_from_list
from crescando.schema import ColumnDef, DataType
from tests.compute.compiled import using
from tests.compute.expressions.test_wide import INT, PRICE, numbers
from tests.scale import scaled

STRING, FLOAT, BOOL = DataType.STRING, DataType.FLOAT64, DataType.BOOL

SCALARS = [
    r"0",
    r"-0",
    r"-0.0",
    r"12",
    r"-1.50",
    r"0.001",
    r"1e2",
    r"1E-2",
    r"-3.0e+1",
    r"true",
    r"false",
    r"null",
    r'""',
    r'"a"',
    r'"é]"',
    r'"a\"b"',
    r'"\\"',
    r'"\u00e9"',
    r'"\n"',
    r'"null"',
]
INVALID = [
    r"01",
    r"1.",
    r"-",
    r"tru",
    r"nulll",
    r"NaN",
    r'"\u0000"',
    r'"\ud800"',
    r'"\ud83d\ude00"',
    r'"\x"',
    r'"\u12"',
]
KEYS = ["a", "a", "b", "ab", "", "0", "é", "-1"]


def applied(op, *terms, target=None):
    return Apply(op, terms, result_type(op, [each.type for each in terms], target))


def check(op, *arguments, target=None):
    """Compare both evaluators on arguments that are pairs of a type and a list."""
    terms = [ColumnRef(n, kind) for n, (kind, _) in enumerate(arguments)]
    check_term(applied(op, *terms, target=target), *arguments)


def check_term(term, *arguments):
    columns = [column_from_list(values, ColumnDef("x", kind)) for kind, values in arguments]
    value = ColumnRows(columns, len(columns[0])).evaluated(term)
    scalar = compile_term(term, {n: n for n in range(len(columns))}, ())
    rows = zip(*(each.to_list() for each in columns), strict=True)
    for n, (row, result) in enumerate(zip(rows, to_column(value).to_list(), strict=True)):
        found = Cause(value.error[n]) if value.error is not None and value.error[n] else result
        assert repr(found) == repr(scalar(row)), (term, row)


def document(rng, depth):
    def spaced(token):
        return rng.choice(["", "", "", " "]) + token + rng.choice(["", "", "", "\n"])

    if depth == 0 or rng.random() < 0.15:
        return spaced(rng.choice(INVALID if rng.random() < 0.03 else SCALARS))
    members = [document(rng, rng.randrange(depth)) for _ in range(rng.randrange(5))]
    if rng.random() < 0.4:
        return spaced(f"[{spaced(','.join(members))}]")
    keys = ('"' + (r"\u0061" if rng.random() < 0.02 else rng.choice(KEYS)) + '"' for _ in members)
    return spaced(
        "{" + spaced(",".join(f"{spaced(x)}:{y}" for x, y in zip(keys, members, strict=True))) + "}"
    )


def damaged(rng, string, characters):
    if rng.random() < 0.7:
        return string
    at = rng.randrange(len(string) + 1)
    return string[:at] + rng.choice(["", *characters]) + string[at + rng.randrange(2) :]


def test_json_access():
    with using("numba"):
        for seed in range(scaled(6, 600)):
            rng = Random(seed)
            strings = [damaged(rng, document(rng, 3), '{}[],:"\\ \t\0e') for _ in range(100)]
            strings += [None, "", *("[" * n + "]" * n for n in (64, 65, 129))]
            documents, n = (STRING, strings), len(strings)
            key, index = (STRING, [rng.choice([*KEYS, None])] * n), (INT, [rng.randrange(-3, 3)] * n)
            for op in ("json_get", "jsonb_get", "json_get_text", "jsonb_get_text"):
                check(op, documents, key)
                check(op, documents, index)
            for op in ("json_at", "json_text_at", "jsonb_text_at"):
                check(
                    op, documents, (STORED_AS["_text"], [rng.choices([*KEYS, None], k=rng.randrange(3))] * n)
                )
            check("json_get", documents, (STRING, rng.choices(KEYS, k=n)))
            check("jsonb_exists", documents, key)
            check("json_typeof", documents)
            check("json_array_length", documents)
            check("jsonb_scalar", documents, (STRING, ["number"] * n))


def test_a_key_with_quotes_does_not_match_several_fields(kernel_set):
    check("json_get", (STRING, ['{"a":1,"b":2}'] * 2), (STRING, ['a":1,"b'] * 2))


def test_casts_of_members(kernel_set):
    documents, key, json_type = (ColumnRef(n, STRING) for n in range(3))
    strings = [
        applied("json_get_text", documents, key),
        applied("trim", applied("jsonb_get_text", documents, key)),
        applied("jsonb_scalar", applied("jsonb_get", documents, key), json_type),
    ]
    odd = [*SCALARS, *INVALID, '"7"', '" 7"', r'"\u0037"', "40000", "9" * 19, "[1]", "0.1234567890123456789"]
    for seed in range(scaled(12, 160)):
        rng = Random(seed)
        members = [odd[seed * 7 % len(odd)], *(Decimal(n).scaleb(-(seed % 3)) for n in range(-20, 20))]
        rows = [None, "{}", "[1]", *(f'{{"b": "{"x" * 60}", "a": {each}}}' for each in members)]
        constants = [(STRING, [x] * len(rows)) for x in ("a", rng.choice([*["number"] * 5, "boolean"]))]
        for string in strings:
            casts = [applied("cast", string, target=x) for x in (VARDECIMAL, PRICE, INT, DataType.INT16)]
            for term in (*casts, applied("float8in", string)):
                check_term(term, (STRING, rows), *constants)


def test_documents_that_are_nearly_normalized():
    rng = Random(0)
    strings = ['{"b": 1, "a": 2}', '{"a": 1, "a": 2}', '{"ab": {}, "b": 1}', r'[{"ab": 1, "\n": 2}]']
    strings += [r'"\/"', *(f"[{each}]" for each in SCALARS)]
    for _ in range(scaled(100, 4_000)):
        with suppress(DataError):
            strings.append(damaged(rng, json.normalized(document(rng, 3)), " a-e"))
    with using("numba"):
        for string in strings:
            check("jsonb_input", (STRING, [string, *[None] * 20]))


def test_floats_to_strings(kernel_set):
    rng = Random(0)
    floats = [None, 0.0, -0.0, math.nan, math.inf, 1e-4, 1e6, 1e15, 1e15 - 1, 0.1 + 0.2]
    for _ in range(scaled(1_000, 20_000)):
        floats.append(round(rng.uniform(-1, 1) * 10 ** rng.randint(-4, 16), rng.randrange(9)))
    check("float8out", (FLOAT, floats))
    check("float4out", (DataType.FLOAT32, floats))


def test_numbers_from_and_to_strings(kernel_set):
    for seed in range(scaled(15, 300)):
        rng = Random(seed)
        values = numbers(rng, rng.choice([VARDECIMAL, PRICE]), rng.choice([0, 3, 100]))
        strings = [None if x is None else damaged(rng, f"{x:f}", "-+. e0") for x in values]
        check("float8in", (STRING, strings))
        for target in (VARDECIMAL, PRICE, INT, DataType.INT16, FLOAT, DataType.decimal(18, 18)):
            check("cast", (STRING, strings), target=target)
        check("cast", (PRICE, numbers(rng, PRICE, 300)), target=STRING)


def test_functions_of_strings(kernel_set):
    rng = Random(0)
    strings = [None, "é", *("".join(rng.choices("0189afAF", k=n)) for n in range(200))]
    for op in ("trim", "ltrim", "rtrim"):
        check(op, (STRING, strings), (STRING, ["0é"] * len(strings)))
    check("md5", (STRING, strings))
    check("concat", (STRING, strings), (STRING, strings[::-1]))
    check("leading_bits", (STRING, ["b101", *(x and damaged(rng, f"x{x}", "gX é") for x in strings * 3)]))


@pytest.mark.parametrize("strings", [[], [None], [""], [None] * 40, ["", None] * 20])
def test_columns_without_bytes(kernel_set, strings):
    for op in ("md5", "trim", "leading_bits", "float8in", "json_typeof", "json_array_length"):
        check(op, (STRING, strings))
    for op in ("concat", "jsonb_get_text", "jsonb_exists", "jsonb_scalar", "trim"):
        check(op, (STRING, strings), (STRING, ["number"] * len(strings)))
        check(op, (STRING, strings), (STRING, strings))
    for target in (VARDECIMAL, PRICE, INT):
        check("cast", (STRING, strings), target=target)


def test_quotients_and_roots_at_the_edge_of_a_digit(kernel_set):
    for seed in range(scaled(10, 300)):
        rng = Random(seed)
        factors = [
            [
                Decimal(int("".join(rng.choices(rng.choice(["09", "0123456789"]), k=rng.randint(1, 26)))))
                for _ in range(100)
            ]
            for _ in range(2)
        ]
        products = [UNROUNDED.fma(x, y, rng.randint(-1, 1)) for x, y in zip(*factors, strict=True)]
        check("div", (VARDECIMAL, products), (VARDECIMAL, factors[0]))
        check("numeric_sqrt", (VARDECIMAL, [UNROUNDED.fma(x, x, rng.choice([-1, 0, x])) for x in factors[0]]))


def test_variances(kernel_set):
    for seed in range(scaled(12, 300)):
        rng = Random(seed)
        sums = [(VARDECIMAL, numbers(rng, VARDECIMAL, 50)) for _ in range(2)]
        flags = [(BOOL, [rng.random() < 0.6] * 50) for _ in range(2)]
        check("numeric_variance", (INT, rng.choices([0, 1, 2, 7, 10**7], k=50)), *sums, *flags)


@pytest.mark.parametrize("exponent", [-1100, -60, 0, 850])
def test_sums_of_floats_in_many_groups_are_rounded_once(exponent):
    rng = Random(exponent)
    # These powers produce ties, and cancellation.
    powers = [0, 1, 56, 57, 58, 110, 110]
    groups = [
        [math.ldexp(rng.choice([1, -1, rng.random()]), exponent + x) for x in rng.choices(powers, k=4)]
        for _ in range(2_000)
    ]
    accumulator = Accumulator("sum", FLOAT)
    accumulator.add(np.arange(8_000) // 4, 2_000, Value(FLOAT, np.ravel(groups)))
    assert finish(accumulator.states(), 2_000).to_list() == list(map(math.fsum, groups))
