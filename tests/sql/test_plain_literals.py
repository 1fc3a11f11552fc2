"""The direct readers of literals and parameters have the results and the errors of the general ones."""

import re
import uuid
from decimal import Decimal
from functools import partial
from random import Random

import pytest

from crescando.catalog.datatypes.temporal import datetime_strings
from crescando.errors import PostgresError, TypeMismatchError
from crescando.expressions.binder.fast_bind import FastFill
from crescando.expressions.binder.spelled import only_spelling
from crescando.expressions.exact import compared
from crescando.expressions.expression import Placeholder
from crescando.expressions.parameters import Rebind, Slot, fill, literal_type
from crescando.schema import DataType
from crescando.sql.clock import CLOCK, Clock
from crescando.sql.column_input import UUID, ColumnInput
from crescando.sql.constant import Numeral
from crescando.sql.postgres import literals, zones
from crescando.sql.postgres.bound_values import Inputs, LiteralSlot, rendered
from crescando.sql.postgres.lifting import constant_in
from crescando.sql.postgres.plain_literals import plain_reader
from crescando.sql.postgres.types import Type
from tests.scale import quick_cover, scaled

COUNT = scaled(600, 30_000)


def _damaged(rng, string):
    if rng.random() < 0.85:
        return string
    at = rng.randrange(len(string) + 1)
    return string[:at] + rng.choice(["", *"069 -+.:TZa\n٣"]) + string[at + rng.randrange(2) :]


def _moment(rng):
    day = rng.choice(
        [
            f"{rng.randint(1880, 2100)}-{rng.randint(1, 12):02}-{rng.randint(1, 31):02}",
            rng.choice(["0001-01-01", "9999-12-31", "0000-01-01", "2023-02-29", "2025-03-30", "2025-10-26"]),
        ]
    )
    clock = (
        f"{rng.choice(' ' * 3 + 'T')}{rng.choice([0, 2, 23, rng.randint(0, 24)]):02}:{rng.randint(0, 60):02}"
    )
    second = f":{rng.randint(0, 60):02}"
    second = rng.choice(["", second, second, f"{second}.{rng.randrange(10**7):07}"[: rng.randint(5, 11)]])
    hours = f"{rng.choice('+-')}{rng.randint(0, 16):02}"
    zone = rng.choice(["", "", "", "Z", "+00:00", hours, f"{hours}:{rng.randint(0, 61):02}", f"{hours}30"])
    return _damaged(rng, day if rng.random() < 0.25 else day + clock + second + zone)


def _digits(rng):
    return "".join(rng.choices(rng.choice(["0123456789", "00001"]), k=rng.choice([1, 2, 5, 10, 18, 19])))


def _number(rng):
    whole = rng.choice([_digits(rng), _digits(rng), "0", "32767", "32768", "2147483648"])
    return _damaged(rng, whole + rng.choice(["", f".{_digits(rng)}"]))


def _uuid(rng):
    key = uuid.UUID(int=rng.getrandbits(128))
    return _damaged(rng, rng.choice([str(key), str(key), str(key).upper(), key.hex]))


def _string(rng):
    return "".join(rng.choices("aé '", k=rng.randrange(6)))


def _exactly(value):
    return type(value), repr(value), repr(getattr(value, "exact", None))


def _assert_readers_agree(render, make, sign=""):
    rng, slot = Random(1), LiteralSlot(Inputs({}), "", 0, sign).slot(render)
    read, n_plain = plain_reader(slot), 0
    for text in (make(rng) for _ in range(COUNT)):
        if (value := read(text)) is not None:
            expected, cast_type = constant_in(rendered(slot, text))
            assert (_exactly(value), None) == (_exactly(expected), cast_type), text
            n_plain += 1
    assert n_plain > COUNT // 20


@pytest.mark.parametrize("zone", ["", "Europe/Berlin", "America/St_Johns", "<+05:45>-05:45"])
@pytest.mark.parametrize("name", ["date", "timestamp", "timestamptz"])
def test_dates_and_timestamps(name, zone):
    clock = Clock(CLOCK.get().start_s, zone, 0.0, CLOCK.get().path)
    clock.run(_assert_readers_agree, partial(literals.reader(Type(name)), Type(name)), _moment)


@quick_cover
@pytest.mark.parametrize("sign", ["", "-"])
@pytest.mark.parametrize("name", ["int2", "int4", "int8", "numeric", "float4", "float8"])
def test_numbers(name, sign):
    kind = Type(name)
    _assert_readers_agree(partial(literals.reader(kind), kind), _number, sign)
    if kind.is_integer:
        _assert_readers_agree(partial(literals.rounded, kind), _number, sign)
        _assert_readers_agree(literals.integer, _digits, sign)


@pytest.mark.parametrize("kind", [Type("uuid"), Type("text"), Type("varchar", 3)], ids=str)
def test_strings(kind):
    _assert_readers_agree(partial(literals.reader(kind), kind), _uuid if kind.name == "uuid" else _string)


def _outcome(function, *arguments):
    try:
        return repr(function(*arguments))
    except (PostgresError, TypeMismatchError, Rebind) as error:
        return type(error), str(error), getattr(error, "sqlstate", None)


@pytest.mark.parametrize("name", ["date", "timestamp", "timestamptz"])
def test_iso_spellings_are_read_as_by_their_fields(name, monkeypatch):
    rng, zone = Random(2), zones.of_setting("Europe/Berlin")
    strings = [_moment(rng) for _ in range(2 * COUNT)]

    def outcomes():
        return {x: _outcome(datetime_strings.parse_datetime, x, name, zone) for x in strings}

    direct = outcomes()
    monkeypatch.setattr(datetime_strings, "ISO", re.compile("(?!)"))

    assert direct == outcomes()


def _numeral(rng):
    return Numeral(Decimal(f"{rng.choice('+-')}{_digits(rng)}e{rng.choice([-20, -3, -2, -1, 0, 400])}"))


@pytest.mark.parametrize(
    ("kind", "make"),
    [
        *((kind, _moment) for kind in (DataType.DATE, DataType.TIMESTAMP, DataType.TIMESTAMP_NTZ)),
        (DataType.decimal(8, 2), _numeral),
        (DataType.decimal(8, 2), lambda rng: int(rng.choice("+-") + _digits(rng))),
        (DataType.STRING, _uuid),
    ],
)
def test_a_compared_parameter_is_filled_as_on_the_general_path(kind, make):
    rng, spelled = Random(3), partial(only_spelling, ColumnInput(kind, UUID.normalise, UUID))
    for convert in [spelled] if kind is DataType.STRING else [None, partial(compared, kind)]:
        slots = [Slot(literal_type(kind), kind, None, Placeholder(0), False, False, None, convert)]
        fast = FastFill(slots, (type(make(rng)),), (0,))
        for value in (make(rng) for _ in range(COUNT)):
            assert _outcome(fast.fill, (value,)) == _outcome(fill, slots, {0: value}), value
