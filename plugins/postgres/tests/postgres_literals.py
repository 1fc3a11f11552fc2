"""Edge cases and generated literals for each column type, valid or not."""

import random

INTEGERS = [
    *("0", "-0", "+7", " 12 ", "007", "", "-", "1.0", "1e3", "1 2", "--1", "٣", "0" * 300 + "1", "9" * 300),
    *(str(sign * 2**bits + step) for bits in (15, 31, 63) for sign in (1, -1) for step in (-1, 0)),
    *("0x1F", "-0X_1f", "0o17", "0b101", "1_000", "0x", "0b2", "1__0", "_1", "1_", "0_1"),
]
NUMERICS = [
    *INTEGERS,
    *("1.005", "-.5", "5.", ".", "1e", "1e+2", "1E-2", "1e 2", "1,5", "999.994", "999.995", "250000000.50"),
    *("NaN", "-nan", "inf", "-Infinity", "infinit", "1_0.2_5e1_0", "1._5", "0x1.8", "0e2000", "0e-2000"),
    *("1e37", "1e38", "1e999", "1e1000", "1e-1001", "1e131071", "1e131072", "1e-16384", "0e1000000000"),
    *(str(2**200), "9" * 40, "0." + "3" * 1200),
]
FLOATS = [
    *NUMERICS,
    *("0x1p3", "-0x.8P-1", "0x1p", "0xg", "nan(1)", "nan(", "1e-45", "1e-46", "4e-324", "1e-400", "1e309"),
    *("3.4028235e38", "3.4028236e38", "3.4028235677973366e38", "1.7976931348623158e308", "1f", "1d0"),
]
DATES = [
    *("2024-02-29", "2023-02-29", "2024-13-01", "0000-01-01", "0001-01-01", "9999-12-31", "10000-01-01"),
    *(
        "1/1/0001",
        "12/31/9999",
        "January 8, 10000",
        "8 Jan 99",
        "99-Jan-08",
        "1999.008",
        "19990108",
        "990108",
    ),
    *(
        "200000101",
        "20001-02-29",
        "294276-12-31",
        "294277-01-01",
        "5874897-12-31",
        "5874898-01-01",
        "1.2.2003",
    ),
    *("0044-03-15 BC", "4714-11-24 BC", "4714-11-23 BC", "0044-02-30 BC", "J2451187", "J0", "J9000000"),
    *("Fri, 08 Jan 1999", "08-Jan-1999", "Jan-08-1999", "13/01/2024", "2024/1/2", "2024-1-2", "1999 8 Sept"),
    *("epoch", "infinity", "-Infinity", "+infinity", "- infinity", "y2001m02d04", "2024-W01-1", "soon", ""),
]
CLOCKS = [
    *(
        "00:00",
        "23:59:59",
        "23:59:59.9999999",
        "24:00:00",
        "24:00:01",
        "23:59:60",
        "12:60",
        "4:05 PM",
        "13:00 pm",
    ),
    *(
        "040506",
        "0405",
        "T040506.5",
        "t04:05",
        "04:05.5",
        "4:5:6.789",
        "10:00:00." + "1" * 115,
        "allballs",
        "10",
    ),
    *("996099", "240000", "noon", "10::", " " * 150 + "10:00"),
]
ZONES = [
    *(
        "Z",
        "+01",
        "-05",
        "+05:30",
        "-0800",
        "+15:59:59",
        "+16",
        "+ 3",
        "+053015",
        "UTC",
        "CEST",
        "IRKT",
        "metdst",
    ),
    *("LMT", "CEMT", "XYZ", "Europe/Berlin", "europe/berlin", "Mars/Olympus", "Japan", "EST5EDT", "GMT+0100"),
    *("GMT+1", "UTC-200", "Etc/GMT+5", "a.b3", "PST DST", "(CET)", "BC", "AD"),
]
INTERVALS = [
    *(
        "1 day",
        "1 year 2 mons -3 days 04:05:06.7",
        "@ 1 minute ago",
        "1-2",
        "1-12",
        "3 4:05",
        "1.5 weeks",
        "5",
    ),
    *("P1Y2M3DT4H5M6S", "P0001-02-03T04:05:06", "PT1.5S", "P1W", "P", "PT", "p1d", "P1e2D", "P0x10D", "P+1D"),
    *("infinity", "-infinity", "+Infinity", "178956970 years", "178956971 years", "2147483648 days", "soon"),
    *("2562047788:00:54.775807", "2562047789 hours", "9223372036854775807 us", "1 millennium", "1 quarter"),
    *(
        "1 day 1 day",
        "day",
        "100:00",
        "1:60",
        "-1:2:3",
        "1 microseconds",
        "1 millisecondss",
        "1, 2 hours",
        "",
    ),
    *(
        "1 day" + " " * 300 + "2 hours",
        "0" * 240 + "1 day",
        "1e2 days",
        ". days",
        "- 1 day",
        "1 day ago 1 hour",
    ),
]
DOCUMENTS = [
    *('{"b": 1, "a": [true, null]}', '{"a": 1, "a": 2}', " 1 ", "-0", "01", "1.", "1e400", "1e200000", "NaN"),
    *(
        '"\\u0000"',
        '"\\ud83d\\ude00"',
        '"\\ud83d"',
        '"\\x"',
        '"\t"',
        "{",
        "[1,]",
        "",
        "nul",
        "\ufeff1",
        "1 2",
    ),
    *("[" * 200 + "]" * 200, "9" * 5000, "0e1000000000", "1e-16384"),
]
ADDRESSES = [
    *("10.0.0.1", "10.0.0.1/8", "10/8", "10.1", "10.0.0.0/33", "010.0.0.1", "256.0.0.1", "1.2.3.4.", "0x0a"),
    *(
        "0xc0a8/16",
        "::1",
        "::ffff:1.2.3.4",
        "::1.2.3",
        "::1.2/120",
        "2001:db8::/32",
        "1::2::3",
        "fe80::1%eth0",
    ),
    *("1:2:3:4:5:6:7::", "::1/01", "::00001", "0" * 120 + "1.0.0.0", "10.0.0.0/08", "", "host"),
]
STRINGS = ["", "abc", "abcd", "abc   ", "äöü", "äöüß", " a", "a\tb", "\\"]
ARRAYS = [
    *(
        "{}",
        " { } ",
        "{1,2}",
        '{ 1 , "2" }',
        "{NULL,null}",
        '{"NULL"}',
        "{1,}",
        "{,}",
        "{1",
        "1",
        "{1}x",
        "{\\1}",
    ),
    *(
        "[0:1]={1,2}",
        "[2]={1,2}",
        "[0:2]={1,2}",
        "[1:0]={}",
        "[-2:-2] = {1}",
        "[+1:+1]={1}",
        "[ 1:1]={1}",
        "{{}}",
    ),
    *(
        "{{1},{2}}",
        "[1:1] [1:1]={{1}}",
        "[000000000001:1]={1}",
        "[2147483646:2147483646]={1}",
        '{"1"2}',
        "{1 2}",
    ),
]
TIMES = [*DATES, *CLOCKS]

EDGE_CASES = {
    **dict.fromkeys(("smallint", "integer", "bigint"), INTEGERS),
    **dict.fromkeys(
        ("numeric", "numeric(5,2)", "numeric(30,10)", "numeric(40,0)", "numeric(65,30)"), NUMERICS
    ),
    **dict.fromkeys(("real", "double precision"), FLOATS),
    **dict.fromkeys(("date", "time", "time(0)", "timestamp", "timestamp(0)", "timestamptz"), TIMES),
    **dict.fromkeys(("interval", "interval(0)"), INTERVALS),
    **dict.fromkeys(("json", "jsonb"), DOCUMENTS),
    **dict.fromkeys(("inet", "cidr"), ADDRESSES),
    **dict.fromkeys(("text", "varchar(3)", "char(3)"), STRINGS),
    "boolean": ["t", "TRUE", " yes ", "of", "o", "on", "0", "2", "10", "", "maybe"],
    "bytea": ["\\x00ff", "\\x0", "\\x 00 ff", "\\X00", "\\xgg", "a\\\\b", "\\001", "\\400", "\\", "ä", ""],
    "uuid": [
        *(form.format("a0ee" * 8) for form in ("{}", "{{{}}}", " {}", "{}0", "{}-")),
        "A0EE-" * 7 + "BC99",
    ],
    "mood": ["ok", "OK", " ok", ""],
}
ARRAY_TYPES = ("integer", "numeric", "numeric(40,0)", "real", "date", "timestamptz", "interval", "varchar(3)")
TYPES = [*EDGE_CASES, *(f"{each}[]" for each in ARRAY_TYPES)]


def literals(kind, seed, n):
    """Return the edge cases of a type, and `n` generated literals."""
    rng, element = random.Random(f"{kind} {seed}"), kind.removesuffix("[]")
    cases = EDGE_CASES[element]
    if element == kind:
        return list(dict.fromkeys([*cases, *(_generated(rng, cases) for _ in range(n))]))
    elements = (_generated(rng, cases).replace("\\", "\\\\").replace('"', '\\"') for _ in range(n))
    return list(dict.fromkeys([*ARRAYS, *(f'{{"{each}",NULL}}' for each in elements)]))


def _generated(rng, cases):
    literal = rng.choice(cases)
    if cases is TIMES:
        parts = [rng.choice(each) for each in (DATES, CLOCKS, ZONES) if rng.random() < 0.8]
        literal = " ".join(rng.sample(parts, len(parts)) if rng.random() < 0.15 else parts)
    if rng.random() < 0.5:
        return literal
    # Replace a few characters by some of another literal.
    other, at = rng.choice(cases), rng.randint(0, len(literal))
    start = rng.randint(0, len(other))
    return literal[:at] + other[start : start + rng.randint(0, 3)] + literal[at + rng.randint(0, 2) :]
