"""The column types with the usual spellings of their values, for the tests of every way in.

``plugins/postgres/tests/test_postgres_spellings.py`` checks this table against PostgreSQL.
"""

import datetime as dt
import ipaddress
import uuid
from decimal import Decimal
from typing import NamedTuple

SETUP = ("CREATE TYPE mood AS ENUM ('calm', 'keen')", "CREATE DOMAIN token AS uuid")
"""Statements that create the user-defined types of `VALUES`."""


class Spelled(NamedTuple):
    """One value of a SQL type.

    `value` is what a query returns, and `objects` are further Python values for it. SQL and files take the
    `strings`; Python and data frames take them too if `takes_strings`. The type rejects `invalid`.
    """

    type: str
    value: object
    strings: tuple
    objects: tuple = ()
    invalid: str | None = "?"

    @property
    def takes_strings(self):
        return not isinstance(self.value, int | float | Decimal | bytes)

    @property
    def can_be_key(self):
        return self.type != "json"

    @property
    def python_values(self):
        return (self.value, *self.objects, *(self.strings if self.takes_strings else ()))


KEY = "9b2e61c4-07af-4d3b-a5e8-c01d7f34be92"
_KEYS = (KEY, KEY.upper(), KEY.replace("-", ""), f"{{{KEY.upper()}}}")
_NOON = dt.datetime(2031, 3, 9, 12, 5, 7)
_INSTANT = _NOON.replace(tzinfo=dt.UTC)
_EAST = _INSTANT.astimezone(dt.timezone(dt.timedelta(hours=2)))

# fmt: off
VALUES = (
    Spelled("boolean", True, ("true", "t", "TRUE", "yes", "on", "1")),
    Spelled("smallint", -7, ("-7", "-07", " -7 "), (Decimal(-7),), "40000"),
    Spelled("integer", 42, ("42", "+42", "0042")),
    Spelled("bigint", 2**53 + 1, ("9007199254740993",), (Decimal(2**53 + 1),)),
    Spelled("real", 0.25, ("0.25", ".25", "2.5e-1")),
    Spelled("double precision", 1500.0, ("1500", "1500.0", "1.5E3"), (1500,)),
    Spelled("numeric(9,2)", Decimal("12.50"), ("12.5", "12.5000", "1.25e1"), (12.5, Decimal("12.5"))),
    Spelled("numeric(30,4)", Decimal("3.5000"), ("3.5", "+3.50", "35e-1"), (3.5, Decimal("3.5"))),
    Spelled("numeric", Decimal("100.25"), ("100.25", "0100.25", "1.0025e2"), (100.25,)),
    Spelled("text", "Größe ", ("Größe ",), invalid=None),
    Spelled("varchar(3)", "ab ", ("ab ", "ab    "), invalid="abcd"),
    Spelled("char(4)", " é", (" é", " é  ", " é      "), invalid="abcde"),
    Spelled("bytea", b"\x00\xfe", ("\\x00fe", "\\x00FE"), invalid="\\xf"),
    Spelled("uuid", KEY, _KEYS, (uuid.UUID(KEY),), KEY[:-1] + "g"),
    Spelled("token", KEY, _KEYS[:2]),
    Spelled("mood", "keen", ("keen",), invalid="Keen"),
    Spelled("json", '{"b":1,"a":[2]}', ('{"b":1,"a":[2]}',), ({"b": 1, "a": [2]},), '{"b":'),
    Spelled(
        "jsonb", '{"b": "é", "aa": [1.5, null]}',
        ('{"aa":[1.5,null],"b":"é"}', '{"b": 0, "aa": [15e-1, null], "b": "\\u00e9"} '),
        ({"aa": [1.5, None], "b": "é"},), "{'b': 1}",
    ),
    Spelled("date", _NOON.date(), ("2031-03-09", "2031/3/9"), invalid="2031-02-30"),
    Spelled(
        "time", dt.time(9, 30), ("09:30", "9:30:00", "09:30:00.000000000", "9:30 AM"), invalid="25:00"
    ),
    Spelled("time(0)", dt.time(9, 30, 1), ("09:30:00.5",), (dt.time(9, 30, 0, 700_000),)),
    Spelled("timestamp", _NOON, ("2031-03-09 12:05:07", "2031-03-09T12:05:07.000000000")),
    Spelled("timestamp(0)", _NOON, ("2031-03-09 12:05:06.5",), (_NOON.replace(microsecond=4),)),
    Spelled(
        "timestamptz", _INSTANT,
        ("2031-03-09T12:05:07Z", "2031-03-09 14:05:07+02", "2031-03-09 12:05:07 UTC"), (_EAST,),
    ),
    Spelled("interval", dt.timedelta(minutes=90), ("01:30:00", "90 minutes", "1.5 hours", "PT1H30M")),
    Spelled(
        "inet", "2001:db8::1", ("2001:DB8:0::1", "2001:db8::1/128"), (ipaddress.ip_address("2001:db8::1"),)
    ),
    Spelled("cidr", "10.1.0.0/16", ("10.1.0.0/16", "10.1/16"), invalid="10.1.0.1/16"),
    Spelled("boolean[]", [True, False], ("{t,f}", "{YES,0}")),
    Spelled("integer[]", [1, None], ("{1,NULL}", '{ "01" , null }'), invalid="{x}"),
    Spelled("numeric(5,2)[]", [Decimal("1.50")], ("{1.5}", "{1.499}"), ([Decimal("1.5")],), "{1000}"),
    Spelled("text[]", ["a b", "NULL"], ('{a b,"NULL"}',)),
    Spelled("char(3)[]", ["a  "], ("{a}", '{"a    "}'), (["a "],)),
    Spelled("uuid[]", [KEY, None], (f"{{{KEY.upper()},NULL}}",), ([KEY.upper(), None],), "{x}"),
    Spelled("mood[]", ["calm"], ("{calm}",), invalid="{cross}"),
    Spelled("jsonb[]", ['{"a": 1}'], ('{"{\\"a\\":1}"}',), ([{"a": 1}], ['{"a":1}']), "{x}"),
    Spelled("date[]", [_NOON.date()], ("{2031-03-09}", "{2031/3/9}")),
    Spelled("time[]", [dt.time(9, 30)], ("{9:30}", "{09:30:00.000000000}")),
    Spelled("timestamp(0)[]", [_NOON], ("{2031-03-09 12:05:06.5}",), ([_NOON.replace(microsecond=4)],)),
    Spelled(
        "timestamptz[]", [_INSTANT], ("{2031-03-09 14:05:07+0200}", "{2031-03-09T12:05:07.000000000Z}"),
        ([_EAST],),
    ),
    Spelled("interval[]", [dt.timedelta(days=2)], ("{2 days}", "{P2D}")),
)
# fmt: on
