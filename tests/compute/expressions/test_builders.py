"""The vectorised builders of JSON, arrays and strings agree with their scalar forms, errors included."""

from datetime import UTC, date, datetime, time, timedelta
from decimal import Decimal
from random import Random

import numpy as np
import pytest

from crescando.catalog.datatypes import STORED_AS, json
from crescando.catalog.datatypes.array_literals import starting_at
from crescando.catalog.datatypes.intervals import Interval
from crescando.compute.functions import FUNCTIONS
from crescando.schema import DataType
from crescando.sql.postgres.zones import definition
from tests.compute.compiled import using
from tests.compute.expressions.test_vectorised import FLOAT, STRING, check, damaged, document
from tests.compute.expressions.test_wide import INT
from tests.scale import quick_cases, scaled

TEXTS, INTEGERS, INTERVAL = STORED_AS["_text"], STORED_AS["_int4"], DataType("interval")
N = 70
SEEDS = range(scaled(3, 60))
WORDS = [None, "", "a", 'é"\\', "\n\x01\x1f\x7f", "a,b,", "NaN", "-Infinity", "1.50", "[{", "1 2 3+00", "-05"]


def same(value, kind=STRING):
    return kind, [value] * N


def arrays(rng, elements, lengths=None):
    lengths = lengths or [rng.randrange(4) for _ in range(N)]
    listed = (starting_at(rng.choice([1] * 9 + [-2]), rng.choices(elements, k=n)) for n in lengths)
    return [None if rng.random() < 0.1 else each for each in listed]


def intervals(rng):
    def count(size):
        return rng.choice([0, 0, 1, -1, rng.randint(-size, size)])

    return [
        None,
        *(Interval.of(count(40), count(99), count(10**12) * 10 ** rng.randrange(4)) for _ in range(N - 1)),
    ]


@quick_cases(every=3)
@pytest.mark.parametrize("seed", SEEDS)
def test_json_builders(kernel_set, monkeypatch, seed):
    monkeypatch.setattr(json, "LENGTH_MAX", [json.LENGTH_MAX, 600][seed % 2])
    rng, deep = Random(seed), ["[" * n + "]" * n for n in (63, 127, 128)]
    values, lengths = [*WORDS, *deep, "[" + "{}," * 130 + "1]"], [rng.randrange(4) for _ in range(N)]
    for kind in ("json", "number", "string", "timestamptz"):
        check("json_of", (STRING, rng.choices(WORDS, k=N)), same(kind))
        check("json_of_array", (TEXTS, arrays(rng, values)), same(kind), same(", "))
    check("json_of_lines", (TEXTS, arrays(rng, values)))
    check("json_of_pairs", (TEXTS, arrays(rng, values)))
    check("json_pair", (STRING, rng.choices(WORDS, k=N)), (STRING, rng.choices(values, k=N)))
    for keys in (arrays(rng, WORDS, lengths), arrays(rng, WORDS), [["a", "b"]] * N):
        check("json_of_fields", (TEXTS, keys), (TEXTS, arrays(rng, values, lengths)), same(":"), same(","))


@pytest.mark.parametrize("seed", SEEDS)
def test_input_of_documents(seed):
    rng, uuid = Random(seed), "a0eebc99-9c0b-4ef8-bb6d-6bb9bd380a11"
    documents = [damaged(rng, document(rng, 4), '{}[],:"\\ e') for _ in range(300)]
    documents += [
        None,
        "",
        '{"bb": {"b": 1, "a": [2, {"é": 3, "zz": 4}], "b": "\\\\"}, "c": " \\", ", "c": {}}',
    ]
    with using("numba"):
        check("jsonb_input", (STRING, documents))
        check("json_input", (STRING, documents))
    check("uuid_input", (STRING, [damaged(rng, uuid, "A-g{") for _ in range(N)]))


@quick_cases(every=3)
@pytest.mark.parametrize("seed", SEEDS)
def test_arrays(kernel_set, seed):
    rng, numbers = Random(seed), [None, 0, -5, 70_000]
    strings, integers = (TEXTS, arrays(rng, WORDS)), (INTEGERS, arrays(rng, numbers))
    for array in (strings, integers, (TEXTS, [[]] * N)):
        check("cardinality", array)
        check("array_length", array, (INT, rng.choices([1, 1, 2, None], k=N)))
        check("array_get", array, (INT, rng.choices([None, -2, 0, 1, 2, 9], k=N)))
        check("array_cat", array, (array[0], array[1][::-1]), array)
        check("array_to_string", array, same("é"), same(rng.choice([None, "", "?"])))
    check("array_of", *((STRING, rng.choices(WORDS, k=N)) for _ in range(3)))
    check(
        "array_of",
        *((STORED_AS["numeric"], rng.choices([None, Decimal("1.0"), Decimal(2)], k=N)) for _ in "ab"),
    )
    check("string_to_array", (STRING, rng.choices(WORDS, k=N)), same(","))
    check("array_map", integers, same("$0 ::string"), same(None, TEXTS))
    check(
        "array_map",
        integers,
        same("$0 $1 +/2"),
        (INT, rng.choices(numbers, k=N)),
        same(None, STORED_AS["_int2"]),
    )


@quick_cases(every=3)
@pytest.mark.parametrize("seed", SEEDS)
def test_rows(kernel_set, seed):
    rng, text_form = Random(seed), FUNCTIONS["record_of"].scalar
    check("record_of", (TEXTS, arrays(rng, [*WORDS, "(", '""'])))
    inner = [None, *(text_form([rng.choice(["t", "f", None]), "{1,NULL}"]) for _ in range(9))]
    rows = [None, *(text_form([rng.choice(WORDS), rng.choice(inner)]) for _ in range(N - 1))]
    shape = '{"row": [["a", "string"], ["b", {"row": [["c", "bool"], ["d", {"array": "json"}]]}]]}'
    for n_damaged in (0, 1, 1, 1, 1):
        rows[1 : 1 + n_damaged] = [damaged(rng, rows[2], '(),"\\')] * n_damaged
        check("record_fields", (STRING, rows))
        check("json_of_record", (STRING, rows), same(shape), same(",\n "))


@pytest.mark.parametrize("seed", SEEDS)
def test_intervals(kernel_set, seed):
    rng = Random(seed)
    spans = INTERVAL, intervals(rng)
    check("cast", spans, target=STRING)
    for op in ("justify_hours", "justify_days", "justify_interval", "interval_length"):
        check(op, spans)
    check("sum_intervals", (STORED_AS["_interval"], arrays(rng, [None, *spans[1][:9]])))
    check("interpolate_intervals", spans, (INTERVAL, intervals(rng)), same(0.3, FLOAT), (INT, list(range(N))))


@quick_cases(every=3)
@pytest.mark.parametrize("seed", SEEDS)
def test_strings_of_times_and_floats(kernel_set, seed):
    rng, zone = Random(seed), same(definition(["Europe/Amsterdam", "Asia/Kolkata", "UTC"][seed % 3]))
    steps = (
        timedelta(microseconds=rng.randrange(10**16) // 10**n * 10**n) for n in rng.choices(range(9), k=N)
    )
    times = [datetime(1800, 1, 1, tzinfo=UTC) + each for each in steps]
    check("cast", (DataType.DATE, [None, date.min, date.max, *(x.date() for x in times)]), target=STRING)
    check("cast", (DataType("time"), [None, time(), *(x.time() for x in times)]), target=STRING)
    check("local_string", (DataType.TIMESTAMP, times), zone)
    times[:2] = datetime(2024, 3, 31, 2, 30), datetime(2024, 10, 27, 2, 30)
    for suffix in ("", "Z", "-15", "+05:30"):
        forms = [
            x.isoformat(rng.choice(" T")).removesuffix("+00:00")[: rng.choice([10, 19, 22, 26])]
            for x in times
        ]
        strings = STRING, [damaged(rng, each + suffix, "09:.-Z ") for each in forms]
        check("parse_date", strings)
        check("parse_timestamp", strings)
        check("parse_instant", strings, zone)
    floats = [rng.uniform(-1, 1) * 10 ** rng.randrange(-6, 18) for _ in range(N)]
    floats += [None, 0.0, -0.0, 1e-4, 100.0, 999999.0, 1e6, 1e15, float("nan"), float("inf")]
    check("float8out", (FLOAT, floats))
    check("float4out", (FLOAT, [x and float(np.float32(x)) for x in floats]))
