"""A table with awkward values, and a seeded generator of predicates on it in Spark's SQL."""

import datetime as dt
from decimal import Decimal
from random import Random
from zoneinfo import ZoneInfo

ZONES = ("UTC", "Europe/Berlin", "America/Chicago", "Australia/Lord_Howe", "America/Havana", "+05:45")

COLUMNS = (
    "id bigint PRIMARY KEY, ts timestamptz, other timestamptz, wall timestamp, day date, i int, big bigint, "
    "price numeric(8,2), d float8, f real, s text, b boolean, code char(3), token uuid, clock time, n numeric"
)

_STRINGS = [
    "",
    "a",
    "Ab",
    "a_b",
    "a%b",
    "it's",
    "a\\b",
    " a ",
    "a\n",
    "Straße",
    "2026-03-29",
    "7",
    "s",
    "ñü€",
]
_TOKENS = [f"00000000-0000-0000-0000-00000000000{digit}" for digit in "1ab"]
_FLOATS = [0.0, -0.0, 0.1, 0.5, 2.675, -1.5, 3.0, 16777216.0, 2.0**53]


def changes_of_offset(zone):
    """Return the instants of 2026 at which a zone's offset changes, to half an hour."""
    if zone.startswith("+") or zone == "UTC":
        return [dt.datetime(2026, 3, 29, tzinfo=dt.UTC)]
    start, rules = dt.datetime(2026, 1, 1, tzinfo=dt.UTC), ZoneInfo(zone)
    halves = [start + dt.timedelta(minutes=30 * n) for n in range(365 * 48)]
    offsets = [each.astimezone(rules).utcoffset() for each in halves]
    return [halves[n] for n in range(1, len(halves)) if offsets[n] != offsets[n - 1]]


class Generator:
    """Draws rows and predicates whose times lie around the changes of one zone."""

    def __init__(self, seed, zone):
        self.random, self.changes = Random(seed), changes_of_offset(zone)
        self.zone = ZoneInfo("Asia/Kathmandu" if zone.startswith("+") else zone)

    def instant(self):
        spread = self.random.choice([8, 8, 100, 3_000])
        quarters = self.random.randint(-spread, spread)
        return self.random.choice(self.changes) + dt.timedelta(minutes=15 * quarters)

    def wall(self):
        """Return a local time, which may be skipped or repeated."""
        local = self.instant().astimezone(self.zone).replace(tzinfo=None, fold=0)
        return local + dt.timedelta(minutes=self.random.choice([0, 0, 30, -30, 60]))

    def rows(self, n_rows):
        pick = self.random.choice
        makers = [
            *(self.instant, self.instant, self.wall),
            lambda: self.wall().date(),
            lambda: pick([-7, -3, 0, 1, 2, 3, 7, 10, 16777217]),
            lambda: pick([-5, 0, 1, 3, 2**53 + 1]),
            lambda: Decimal(pick(["0.00", "0.10", "0.30", "1.00", "-2.50", "2.68", "10.05"])),
            lambda: pick([*_FLOATS, float("nan")]),
            lambda: pick(_FLOATS),
            lambda: pick(_STRINGS),
            lambda: pick([True, False]),
            lambda: pick(["a", "ab", "abc"]),
            lambda: pick(_TOKENS),
            lambda: pick([dt.time(9, 30), dt.time(9, 30, 0, 500_000), dt.time(10)]),
            lambda: Decimal(pick(["1", "3", "10"])),
        ]
        return [
            (key, *(None if self.random.random() < 0.08 else make() for make in makers))
            for key in range(n_rows)
        ]

    def predicate(self, depth=1):
        if depth and self.random.random() < 0.25:
            first, second = self.predicate(depth - 1), self.predicate(depth - 1)
            return self.random.choice([f"({first}) AND ({second})", f"{first} OR {second}", f"NOT ({first})"])
        if self.random.random() < 0.12:
            return self.expand(self.random.choice(_GRAMMAR["test"]), 1)
        kind = self.random.choice(["time"] * 4 + ["date"] * 2 + ["number"] * 3 + ["string"] * 2)
        form = self.random.choice(
            [
                *["<X> <op> <X!>"] * 6,
                *("<X> <op> <X>", "<X!> <op> <X>", "<X> BETWEEN <X!> AND <X!>"),
                *("<X> IN (<X!>, <X!>)", "<X> NOT IN (<X!>)", "coalesce(<X>, <X!>) <op> <X!>"),
            ]
        )
        return self.expand(form.replace("<X", f"<{kind}"), 2)

    def expand(self, form, depth):
        """Replace each ``<name>`` with one of its forms; `depth` limits the nesting."""
        start = next((at for at in range(len(form) - 1) if form[at] == "<" and form[at + 1].isalpha()), None)
        if start is None:
            return form
        end = form.index(">", start)
        name = form[start + 1 : end]
        if name in ("wall", "day"):
            part = str(self.wall() if name == "wall" else self.wall().date())
        else:
            forms = _GRAMMAR[name]
            if name in _COLUMNS and (depth <= 0 or self.random.random() < 0.4):
                forms = _COLUMNS[name]
            part = self.expand(self.random.choice(forms), depth - 1)
        return form[:start] + part + self.expand(form[end + 1 :], depth)


_COLUMNS = {
    "time": ["ts", "ts", "other", "wall", "wall", "day"],
    "date": ["day"],
    "number": ["i", "i", "big", "price", "d", "f"],
    "string": ["s"],
}
_GRAMMAR = {
    "op": ["=", "=", "<", "<=", ">", ">=", "!=", "<=>"],
    "unit": ["'year'", "'month'", "'week'", "'day'", "'day'", "'hour'", "'hour'", "'minute'"],
    "interval": ["1 DAY", "2 HOUR", "25 HOUR", "1 MONTH", "'1 day 2 hours'", "30 MINUTE"],
    "time": [
        *("date_trunc(<unit>, <time>)", "<time> + INTERVAL <interval>", "<time> - INTERVAL <interval>"),
        *("CAST(<time> AS TIMESTAMP)", "CAST(<time> AS TIMESTAMP_NTZ)", "greatest(<time>, <time>)"),
    ],
    "time!": [
        *("'<wall>'", "'<wall>'", "'<day>'", "TIMESTAMP '<wall>'", "TIMESTAMP_NTZ '<wall>'", "DATE '<day>'"),
        *("'<wall>+01:00'", "TIMESTAMP '<wall>Z'", "to_timestamp('<wall>')", "'<day> 02:30'"),
        *("CAST('<day>' AS TIMESTAMP)", "TIMESTAMP '<wall>' - INTERVAL <interval>"),
    ],
    "date": [
        *("to_date(<time>)", "CAST(<time> AS DATE)", "date(<time>)", "date_add(<date>, 1)"),
        *("date_sub(<time>, 2)", "add_months(<time>, 1)", "trunc(<date>, 'MM')", "<date> + INTERVAL 1 DAY"),
    ],
    "date!": ["'<day>'", "DATE '<day>'", "to_date('<day>')", "'<wall>'", "date_add('<day>', 1)"],
    "number": [
        *("<number> / <number!>", "<number> * <number!>", "(<number> + <number>)", "(<number> - <number!>)"),
        *("<number> % 3", "pmod(i, 3)", "i div 2", "abs(<number>)", "round(<number>, 1)", "round(<number>)"),
        *("floor(<number>)", "CAST(<number> AS <type>)", "length(<string>)", "instr(<string>, 'a')"),
        *(
            "hour(<time>)",
            "day(<time>)",
            "month(<time>)",
            "minute(<time>)",
            "dayofweek(<time>)",
            "weekday(day)",
        ),
        *("extract(dow FROM <time>)", "datediff(<time>, <date!>)", "weekofyear(<time>)", "nullif(i, 3)"),
        *("CASE WHEN b THEN <number> ELSE <number!> END", "if(b, <number>, 0)", "(- <number>)"),
    ],
    "number!": [
        "0",
        "1",
        "2",
        "3",
        "7",
        "-3",
        "29",
        "0.1",
        "0.3",
        "1.5",
        "2.68",
        "1e-1",
        "2L",
        "'3'",
        "16777217",
    ],
    "type": ["INT", "BIGINT", "DOUBLE", "FLOAT", "DECIMAL", "DECIMAL(20,1)"],
    "string": [
        *("upper(<string>)", "lower(<string>)", "trim(<string>)", "trim('a', <string>)", "(<string> || 'b')"),
        *("substr(<string>, <at>, 2)", "substr(<string>, <at>)", "left(<string>, <at>)", "right(s, <at>)"),
        *("CAST(<time> AS STRING)", "CAST(price AS STRING)", "date_format(<time>, 'yyyy-MM-dd')", "code"),
        *("replace(<string>, 'a', '')", "concat(s, i)", "rtrim(s)", "reverse(s)"),
    ],
    "at": ["0", "1", "2", "-1", "-3"],
    "string!": [
        *(
            "'a'",
            "''",
            "'Ab'",
            "'ab'",
            "'b'",
            '"a"',
            '"a_b"',
            '"s"',
            "'it''s'",
            r"'it\'s'",
            r"'a\\b'",
            r"'a\n'",
        ),
        *("'STRASSE'", "'<day>'", "'<wall>'", "'0.10'", "'ab '"),
    ],
    "pattern": ["'a%'", "'a_b'", r"'a\_b'", r"'%\%%'", "'%'", "'A_'", "'a!_b' ESCAPE '!'", "s"],
    "test": [
        *("<string> LIKE <pattern>", "<string> NOT ILIKE <pattern>", "startswith(s, <string!>)", "isnan(d)"),
        *(
            "contains(s, <string!>)",
            "<time> IS NULL",
            "<number> IS NOT NULL",
            "b",
            "b IS NOT TRUE",
            "b = 'true'",
        ),
        *("s RLIKE '^a.*b$'", "regexp_like(s, '^a$')", "regexp_like(s, '[a-c]+')", r"s RLIKE '\\d'"),
        *(
            "token <op> '00000000-0000-0000-0000-00000000000a'",
            "token = '00000000-0000-0000-0000-00000000000A'",
        ),
        *("clock <op> '09:30'", "clock <op> '09:30:00'", "code <op> <string!>", "n <op> 3", "n <op> '3'"),
        *("i IN (1, NULL)", "i <=> NULL", "ts < current_date() - INTERVAL 400 DAY", "`i` = 1", '"i" = 1'),
        "ts - other > INTERVAL 1 DAY",
    ],
}
