"""Seeded values of every type, and the comparison of a loaded table with them.

A column has all edge values of its type, NULLs, and random values. `test_writers` saves columns with other
programs. Nanoseconds are integers, since Python has no type for them.
"""

import datetime as dt
import json
import math
import struct
import uuid
from collections import Counter
from decimal import Decimal
from random import Random
from typing import Any, NamedTuple

import pyarrow as pa

from crescando import Interval
from crescando.catalog.datatypes.intervals import span_of
from tests.scale import scaled

SEEDS = range(scaled(1, 4))
N_ROWS = scaled(30, 200)

EPOCH = dt.datetime(1970, 1, 1)
MICROSECOND = dt.timedelta(microseconds=1)
DAY_US = 86_400_000_000


class Kind(NamedTuple):
    arrow: Any
    edges: list
    draw: Any


class Document(NamedTuple):
    """A value that must be loaded as JSON, although it may be a scalar."""

    value: Any


class Single(float):
    """A 32-bit float, which any decimal that rounds to it represents."""


def single(number):
    return Single(struct.unpack("f", struct.pack("f", number))[0])


def integers(name):
    kind = pa.type_for_alias(name)
    low = 0 if name[0] == "u" else -(1 << kind.bit_width - 1)
    high = low + (1 << kind.bit_width) - 1
    return Kind(kind, [low, high, 0, 1], lambda rng: rng.randint(low, high))


def decimals(precision, scale):
    most = 10**precision - 1
    edges = [Decimal(f"{units}e-{scale}") for units in (most, -most, 0, 1)]
    return Kind(
        pa.decimal128(precision, scale), edges, lambda x: Decimal(f"{x.randint(-most, most)}e-{scale}")
    )


def double(rng):
    number = struct.unpack("d", rng.randbytes(8))[0]
    return rng.choice([number if math.isfinite(number) else 0.5, rng.random(), round(rng.uniform(0, 1e4), 2)])


def string(rng):
    return "".join(rng.choices("ab é漢😀,;'\"\\\t\n\r/*-.", k=rng.randrange(12)))


def moment(rng):
    return dt.datetime.min + rng.randint(0, (dt.datetime.max - dt.datetime.min) // MICROSECOND) * MICROSECOND


def recent(rng):
    return EPOCH + rng.randint(-(2**51), 2**52) * MICROSECOND


def instant(rng):
    return moment(rng).replace(tzinfo=dt.UTC)


def document(rng, depth=0):
    scalars = [None, True, False, rng.randint(-200, 200), rng.getrandbits(60), 1.5, string(rng), "x" * 70]
    match rng.randrange(4) if depth < 3 else None:
        case 0:
            return [document(rng, depth + 1) for _ in range(rng.randrange(4))]
        case 1:
            return {key: document(rng, depth + 1) for key in rng.sample(["a", "b", 'é"', "d"], 2)}
    return rng.choice(scalars)


def record(rng):
    """Return an object of a mostly regular shape, which writers shred."""
    fields = {"n": rng.randrange(99), "s": string(rng), "l": [1, rng.choice([2, None, "x"])], "o": {"a": 1}}
    return dict(rng.sample(sorted(fields.items()), rng.randint(3, 4))) | (
        {rng.choice("nxyz"): document(rng)} if rng.random() < 0.3 else {}
    )


def nullable(rng, draw):
    return None if rng.random() < 0.2 else draw(rng)


def list_of(kind):
    def draw(rng):
        return [nullable(rng, kind.draw) for _ in range(rng.randrange(4))]

    return Kind(pa.list_(kind.arrow), [[], [None], kind.edges], draw)


def struct_of(kind):
    edges = [{"a": each} for each in [None, *kind.edges]]
    return Kind(pa.struct({"a": kind.arrow}), edges, lambda rng: {"a": nullable(rng, kind.draw)})


def map_of(kind):
    def draw(rng):
        return {key: nullable(rng, kind.draw) for key in rng.sample(["a", 'b"', ""], 2)}

    return Kind(pa.map_(pa.string(), kind.arrow), [{}, {"k": kind.edges[0]}], draw)


_FLOATS = [0.1 + 0.2, 1700000050.25, 52.5200066, 5e-324, 1.7976931348623157e308, 1e22, 2.0**53]
_STRINGS = [
    "",
    " x ",
    "NULL",
    "\\N",
    "007",
    "a\r\nb",
    "\\n\n\\012",
    "it's",
    "x;\n.quit\n--",
    "\x01\x7f",
    "=1",
]
_MOMENTS = [dt.datetime.min, dt.datetime.max, EPOCH - MICROSECOND, dt.datetime(1582, 10, 10)]
_DOCUMENTS = ['{"a":1}', '"x"', "[]", "{}", json.dumps({f"k{n}": [n] * (n % 2 * 3) for n in range(300)})]

KINDS = {
    "bool": Kind(pa.bool_(), [True, False], lambda rng: rng.random() < 0.5),
    **{f"{sign}int{bits}": integers(f"{sign}int{bits}") for sign in ("", "u") for bits in (8, 16, 32, 64)},
    "float32": Kind(pa.float32(), [single(3.4e38), single(1e-45), math.inf], lambda x: single(x.random())),
    "float64": Kind(pa.float64(), [*_FLOATS, math.inf, -math.inf], double),
    "finite": Kind(pa.float64(), _FLOATS, double),
    "nan": Kind(pa.float64(), [math.nan, -0.0], double),
    "money": decimals(9, 2),
    "decimal18": decimals(18, 6),
    "decimal38": decimals(38, 10),
    "integer38": decimals(38, 0),
    "string": Kind(pa.string(), _STRINGS, string),
    "words": Kind(pa.string(), ["a,b", 'say "x"', "+4930123", "a\nb"], lambda rng: f"w{rng.random()}é"),
    "bytes": Kind(pa.binary(), [b"", b"\0\xff", b"'"], lambda rng: rng.randbytes(rng.randrange(20))),
    "uuid": Kind(pa.uuid(), [uuid.UUID(int=0)], lambda rng: uuid.UUID(int=rng.getrandbits(128))),
    "date": Kind(pa.date32(), [each.date() for each in _MOMENTS], lambda rng: moment(rng).date()),
    "time": Kind(pa.time64("us"), [dt.time.min, dt.time.max], lambda rng: moment(rng).time()),
    "timestamp": Kind(pa.timestamp("us"), _MOMENTS, moment),
    "recent": Kind(pa.timestamp("us"), [EPOCH - MICROSECOND], recent),
    "instant": Kind(pa.timestamp("us", "UTC"), [x.replace(tzinfo=dt.UTC) for x in _MOMENTS], instant),
    "duration": Kind(
        pa.duration("us"),
        [dt.timedelta(0), -MICROSECOND, dt.timedelta(hours=26)],
        lambda rng: rng.randint(-(2**52), 2**52) * MICROSECOND,
    ),
    "interval": Kind(
        pa.month_day_nano_interval(),
        [Interval.of(1, 0, 0), Interval.of(0, 30, 0), Interval.of(0, 0, 36 * 3_600_000_000)],
        lambda rng: Interval.of(rng.randrange(999), rng.randrange(999), rng.getrandbits(31) * 1_000),
    ),
    "count": Kind(pa.int32(), [0, -1, 648], lambda rng: rng.randint(-3_000, 3_000)),
    "timestamp_ns": Kind(pa.timestamp("ns"), [-1, 1, 2 - 2**63, 2**63 - 2], lambda x: x.getrandbits(62)),
    "duration_ns": Kind(pa.duration("ns"), [-1_999, 1_999], lambda rng: rng.randint(-(2**62), 2**62)),
    "time_ns": Kind(pa.time64("ns"), [1, DAY_US * 1_000 - 1], lambda rng: rng.randrange(DAY_US * 1_000)),
    "json": Kind(pa.string(), _DOCUMENTS, lambda rng: json.dumps(document(rng) or 0)),
    "records": Kind(pa.string(), ['{"n":1}'], lambda rng: json.dumps(record(rng))),
}
NESTED = {
    f"{nest.__name__}_{name}": nest(KINDS[name])
    for nest in (list_of, struct_of, map_of)
    for name in ("int64", "float64", "decimal38", "string", "bytes", "date", "timestamp", "instant")
}
KINDS |= NESTED
KINDS |= {
    f"{nest.__name__}_{name}": nest(KINDS[name])
    for nest in (list_of, struct_of, map_of)
    for name in ("interval", "duration", "time")
}
KINDS["deep"] = list_of(struct_of(map_of(list_of(KINDS["instant"]))))

_TRUNCATED = {
    "timestamp_ns": lambda ticks: EPOCH + ticks // 1_000 * MICROSECOND,
    "duration_ns": lambda ticks: int(Decimal(ticks) / 1_000) * MICROSECOND,
    "time_ns": lambda ticks: (EPOCH + ticks // 1_000 * MICROSECOND).time(),
}


def values(name, seed):
    kind, rng = KINDS[name], Random(f"{name} {seed}")
    column = [*kind.edges, None, *(nullable(rng, kind.draw) for _ in range(N_ROWS - 1 - len(kind.edges)))]
    return rng.sample(column, N_ROWS)


def expected(name, seed):
    """Return the values that a load must store."""
    return mapped(_TRUNCATED.get(name, lambda value: value), values(name, seed))


def mapped(convert, column):
    return [None if each is None else convert(each) for each in column]


def arrow_table(names, seed):
    def for_arrow(value):
        if isinstance(value, Interval):
            return pa.MonthDayNano([*value.parts[:2], value.parts[2] * 1_000])
        if isinstance(value, dict):
            return {key: for_arrow(each) for key, each in value.items()}
        return list(map(for_arrow, value)) if isinstance(value, list) else value

    columns = {name: pa.array(for_arrow(values(name, seed)), KINDS[name].arrow) for name in names}
    return pa.table({"id": range(N_ROWS), **columns})


def differences(store, table, columns):
    """Return the first difference of each column from its expected values, which are in the order of `id`."""
    names = ", ".join(f'"{name}"' for name in columns)
    rows, found = store.sql(f'SELECT {names} FROM "{table}" ORDER BY id').rows(), {}
    for (name, column), loaded in zip(columns.items(), zip(*rows, strict=True), strict=True):
        if pairs := [pair for pair in zip(column, loaded, strict=True) if not is_same(*pair)]:
            found[name] = pairs[0]
    return found


COUNTS = Counter()
"""The columns that were loaded or refused; ``pytest -s`` shows them."""


def count(outcome, n_columns=1):
    COUNTS[outcome] += n_columns
    print(dict(COUNTS))


def is_same(written, loaded):
    """Return whether a loaded value is the written one. A number may have any numeric type that keeps it."""
    if written is None or loaded is None:
        return written is loaded
    if isinstance(written, list) and isinstance(loaded, list):
        return len(written) == len(loaded) and all(map(is_same, written, loaded))
    if isinstance(written, Document | list | dict):
        parsed = json.loads(loaded, parse_float=Decimal) if isinstance(loaded, str) else NotImplemented
        return _is_same_json(written.value if isinstance(written, Document) else written, parsed)
    if isinstance(written, bool) or isinstance(loaded, bool):
        return written is loaded
    if isinstance(written, int | float | Decimal):
        return isinstance(loaded, int | float | Decimal) and _is_same_number(written, loaded)
    if isinstance(written, Interval):
        return isinstance(loaded, dt.timedelta) and written.parts == span_of(loaded)
    if isinstance(written, dt.timedelta) and isinstance(loaded, Interval) and loaded.parts[0]:
        return False
    return (str(written) if isinstance(written, uuid.UUID) else written) == loaded


def _is_same_number(written, loaded):
    if isinstance(written, Single):
        return single(loaded) == written
    if isinstance(written, float) and isinstance(loaded, float):
        return repr(written) == repr(loaded)
    if isinstance(written, int) or isinstance(loaded, int):
        return written == loaded
    return Decimal(str(written)) == Decimal(str(loaded))


def _is_same_json(written, parsed):
    if isinstance(written, dict):
        is_alike = isinstance(parsed, dict) and written.keys() == parsed.keys()
        return is_alike and all(_is_same_json(each, parsed[key]) for key, each in written.items())
    if isinstance(written, list):
        is_alike = isinstance(parsed, list) and len(written) == len(parsed)
        return is_alike and all(map(_is_same_json, written, parsed))
    if isinstance(parsed, str):
        parsed = _from_json_string(written, parsed)
    return is_same(written, parsed)


def _from_json_string(written, string):
    """Parse a string that stands for a value of the type of `written`, which JSON lacks."""
    if isinstance(written, dt.date | dt.time):
        return type(written).fromisoformat(string)
    if isinstance(written, Interval):
        months, days, seconds = string[1:-1].replace("DT", "M").split("M")
        return Interval.of(int(months), int(days), int(Decimal(seconds) * 10**6))
    if isinstance(written, dt.timedelta):
        return int(Decimal(string.replace("PT", "")[:-1]) * 10**6) * MICROSECOND
    if isinstance(written, bytes):
        return bytes.fromhex(string.removeprefix("\\x"))
    return float(string) if string in ("NaN", "Infinity", "-Infinity") else string
