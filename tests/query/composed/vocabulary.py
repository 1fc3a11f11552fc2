"""The types, values, tables and expression forms of generated statements.

In a form, ``{int}`` is an operand of that type, ``{same}`` has the type of the result, and all ``{any}`` have
one arbitrary type. No form can fail on a row, and floats are binary fractions, so that their sums are exact.
"""

VALUES = {
    "int": ["0", "1", "2", "3", "4", "7", "-1"],
    "numeric": ["0.1", "0.10", "0.3", "1.0", "2.00", "2.5", "-1.25"],
    "float8": ["0", "0.25", "1", "2.5", "-1.5"],
    "text": ["'a'", "'b'", "'ab'", "'B'", "''", "'a b'"],
    "boolean": ["TRUE", "FALSE"],
    "date": ["'2023-12-31'", "'2024-01-01'", "'2024-01-31'", "'2024-02-29'"],
    "timestamp": ["'2024-01-01 00:00:00'", "'2024-01-31 12:30:00'", "'2024-02-29 23:59:59'"],
    "interval": ["'1 day'", "'24 hours'", "'90 minutes'", "'-2 days'"],
    "jsonb": ["""'{"k": 1}'""", """'{"k": "a", "l": [2]}'""", "'[1, 2]'", "'null'"],
    "int[]": ["'{}'", "'{1}'", "'{2,1}'", "'{3,NULL}'"],
    "uuid": ["'00000000-0000-0000-0000-00000000000a'", "'f0000000-0000-0000-0000-000000000001'"],
    "real": ["0", "0.5", "1", "-2.25"],
    "char(3)": ["'a'", "'a  '", "'ab'", "'a b'", "''"],
    "bytea": ["''", r"'\x00'", r"'\x61'", r"'\x6100'", r"'\xff'"],
    "time": ["'00:00:00'", "'12:30:00'", "'23:59:59.5'"],
    # Two spell one instant, and two precede a change to summer time in one of `ZONES`.
    "timestamptz": [
        "'2024-01-01 00:00:00'",
        "'2024-01-31 23:30:00+00'",
        "'2024-02-01 01:30:00+02'",
        "'2024-03-09 02:30:00'",
        "'2024-03-31 00:30:00+00'",
    ],
    "inet": ["'9.0.0.1'", "'10.0.0.1'", "'10.0.0.1/8'", "'10.0.0.0/8'", "'::1'"],
    "cidr": ["'9.0.0.1/32'", "'10.0.0.0/8'", "'10.0.0.0/24'", "'::/64'"],
    "grade": ["'low'", "'mid'", "'high'"],
    "text[]": ["'{}'", "'{a}'", "'{b,a}'", """'{"",NULL}'"""],
    "json": ["""'{"k":1}'""", """'{"k": 2,  "k": "a"}'""", "'[1,2]'", "'null'"],
}
SPELLINGS = {
    "numeric": ["20", "20.0", "20.00", "0", "0.000", "2.5", "2.50", "100"],
    "float8": ["'0'", "'-0'", "'0'", "'-0'", "'1'", "'-1.5'"],
    "real": ["'0'", "'-0'", "'0'", "'-0'", "'1'", "'-2.25'"],
    "interval": ["'1 day'", "'24 hours'", "'2 days -24 hours'", "'0'", "'1 day -24 hours'", "'25 hours'"],
    "jsonb": [
        "'[1, 2]'",
        "'[1.0, 2]'",
        "'[1, 2.00]'",
        """'{"l": 10}'""",
        """'{"l": 10.0}'""",
        """'{"l": 9}'""",
    ],
    "period": ["'1 mon'", "'30 days'", "'720 hours'", "'2 mons'", "'60 days'", "'59 days'"],
    "numeric[]": ["'{20}'", "'{20.00}'", "'{20,1.0}'", "'{20.0,1}'", "'{3}'"],
    "float8[]": ["'{0}'", "'{-0}'", "'{0,1}'", "'{-0,1}'", "'{-0,2}'"],
}
"""The values of `SPELLED_TABLE`, many of which are equal.

No form below reveals a spelling, because it is undefined which one a group or a tie keeps. Adding an
interval with months would reveal it, so those have the domain ``period``, to which no form applies.
"""
SPELLED_TABLE = "prices"
ZONES = "UTC", "Europe/Berlin", "America/New_York", "Asia/Kathmandu"
USER_TYPES = (
    "CREATE TYPE grade AS ENUM ('low', 'mid', 'high')",
    "CREATE DOMAIN quantity AS int",
    "CREATE DOMAIN period AS interval",
)

COMPARABLE_TYPES = tuple(kind for kind in VALUES if kind != "json")
"""Any term can be sorted or grouped, so queries read ``json`` through `JSON_VIEW`."""
PLAIN_TYPES = "int", "numeric", "text", "boolean"
"""Their literals need no cast."""
ORDERED_TYPES = [
    kind for kind in COMPARABLE_TYPES if kind not in ("boolean", "jsonb", "uuid", "bytea", "cidr")
]
"""They have ``min`` and ``max`` of their own type."""

DECLARED = {
    "bigint": "int",
    "smallint": "int",
    "numeric(8,2)": "numeric",
    "numeric(30,4)": "numeric",
    "varchar(200)": "text",
    "quantity": "int",
}
TABLES = {
    "facts": {"id": "int", "k": "int", "n": "numeric(8,2)", "f": "float8", "s": "text", "d": "date"},
    "kinds": {"id": "int", "k": "smallint", "s": "varchar(200)", "b": "boolean", "u": "uuid"},
    "pairs": {"id": "int", "k": "int", "n": "numeric", "ts": "timestamp", "span": "interval"},
    "events": {"k": "int", "m": "bigint", "n": "numeric(8,2)", "s": "text", "b": "boolean"},
    "notes": {"k": "int", "s": "text", "j": "jsonb", "a": "int[]", "tags": "text[]", "doc": "json"},
    "hosts": {
        "id": "int",
        "k": "int",
        "ip": "inet",
        "net": "cidr",
        "code": "char(3)",
        "g": "grade",
        "raw": "bytea",
        "tz": "timestamptz",
    },
    "visits": {
        "k": "quantity",
        "n": "numeric(30,4)",
        "r": "real",
        "code": "char(3)",
        "g": "grade",
        "tm": "time",
        "tz": "timestamptz",
    },
    "prices": {
        "id": "int",
        "k": "int",
        "n": "numeric",
        "f": "float8",
        "r": "real",
        "span": "interval",
        "j": "jsonb",
        "term": "period",
        "amounts": "numeric[]",
        "ratios": "float8[]",
    },
    "stock": {"id": "int", "no": "serial", "k": "int", "s": "text", "d": "date"},
}
KEYS = {
    "facts": ["id"],
    "kinds": ["id"],
    "pairs": ["id", "k"],
    "hosts": ["id"],
    "prices": ["id"],
    "stock": ["id"],
}
SERIAL_TABLE = "stock"
"""Its primary key is the serial column ``no``, and its entry in `KEYS` is a unique constraint."""
JSON_VIEW = (
    "CREATE VIEW documents AS SELECT k, doc ->> 'k' AS s, CAST(doc AS text) AS source, "
    "CAST(doc AS jsonb) AS j FROM notes"
)
VIEWS = {"documents": {"k": "int", "s": "text", "source": "text", "j": "jsonb"}}

CONDITIONALS = [
    "coalesce({same}, {same})",
    "nullif({same}, {same})",
    "(CASE WHEN {boolean} THEN {same} ELSE {same} END)",
    "(CASE WHEN {boolean} THEN {same} END)",
    "greatest({same}, {same})",
]
SCALARS = {
    "int": [
        "({int} + {int})",
        "({int} - 1)",
        "({int} / 2)",
        "({int} % 3)",
        "abs({int})",
        "length({text})",
        "CAST({numeric} AS int)",
        "CAST(extract(month FROM {date}) AS int)",
        "cardinality({int[]})",
        "({int[]})[1]",
        "length({char(3)})",
        "length({bytea})",
        "masklen({inet})",
        "CAST(extract(hour FROM {timestamptz}) AS int)",
    ],
    "numeric": [
        "({numeric} + {numeric})",
        "({numeric} * {int})",
        "({int} * 0.1)",
        "({numeric} - 0.1)",
        "round({numeric}, 1)",
        "round({numeric} / nullif({int}, 0), 3)",
        "CAST({int} AS numeric(12,1))",
        "extract(epoch FROM {interval})",
        "extract(epoch FROM {time})",
    ],
    "float8": [
        "({float8} + {float8})",
        "({float8} * {int})",
        "floor({float8})",
        "CAST({int} AS float8)",
        "({real} * {int})",
    ],
    "text": [
        "({text} || {text})",
        "upper({text})",
        "substr({text}, 1, 1)",
        "CAST({int} AS text)",
        "({jsonb} ->> 'k')",
        "to_char({timestamp}, 'YYYY-MM')",
        "CAST({timestamptz} AS text)",
        "CAST({char(3)} AS text)",
        "CAST({grade} AS text)",
        "encode({bytea}, 'hex')",
        "host({inet})",
        "array_to_string({text[]}, ',')",
    ],
    "boolean": [
        "({any} = {any})",
        "({any} < {any})",
        "({int} >= {numeric})",
        "({any} IS NULL)",
        "({any} IS NOT NULL)",
        "({any} IS DISTINCT FROM {any})",
        "({any} BETWEEN {any} AND {any})",
        "({any} IN ({any}, {any}))",
        "({int} NOT IN (1, 3))",
        "({text} LIKE 'a%')",
        "({boolean} OR {boolean})",
        "({boolean} AND {boolean})",
        "(NOT {boolean})",
        "({boolean} IS NOT TRUE)",
        "({int} = ANY (CAST({int[]} AS int[])))",
        "({jsonb} @> {jsonb})",
        "({inet} <<= {cidr})",
        "({inet} = {cidr})",
        "({char(3)} = {text})",
        "({timestamptz} >= {date})",
        "({timestamptz} < {timestamp})",
        "({real} <= {numeric})",
        "({text[]} && {text[]})",
        "({date} < (SELECT current_date - 1))",
    ],
    "date": ["({date} + 1)", "CAST({timestamp} AS date)", "CAST({timestamptz} AS date)"],
    "timestamp": [
        "date_trunc('month', {timestamp})",
        "({timestamp} + {interval})",
        "({date} + {interval})",
        "({date} + {time})",
        "CAST({timestamptz} AS timestamp)",
        "({timestamptz} AT TIME ZONE 'Asia/Tokyo')",
    ],
    "interval": [
        "({timestamp} - {timestamp})",
        "({interval} + {interval})",
        "({timestamptz} - {timestamptz})",
        "({time} - {time})",
    ],
    "jsonb": ["({jsonb} -> 'k')", "jsonb_build_object('k', {int})"],
    "int[]": ["array_append({int[]}, CAST({int} AS int))"],
    "uuid": [],
    "real": ["({real} + {real})", "abs({real})", "CAST({int} AS real)"],
    "char(3)": ["CAST({text} AS char(3))"],
    "bytea": ["({bytea} || {bytea})", "convert_to({text}, 'UTF8')"],
    "time": ["({time} + {interval})", "CAST({timestamp} AS time)", "CAST({timestamptz} AS time)"],
    # Equal intervals can give different sums here, so the interval is not an operand.
    "timestamptz": [
        "({timestamptz} + interval '1 day')",
        "({timestamptz} + interval '24 hours')",
        "date_trunc('day', {timestamptz})",
        "CAST({timestamp} AS timestamptz)",
        "CAST({date} AS timestamptz)",
    ],
    "inet": ["set_masklen({inet}, 8)", "CAST({cidr} AS inet)"],
    "cidr": ["network({inet})"],
    "grade": ["CAST(CAST({grade} AS text) AS grade)"],
    "text[]": ["({text[]} || {text[]})", "string_to_array({text}, ' ')"],
}

ASSIGNABLE = {
    "int": ["numeric", "float8", "real"],
    "numeric": ["int", "float8", "real"],
    "float8": ["int", "numeric", "real"],
    "real": ["int", "numeric", "float8"],
    "text": [kind for kind in COMPARABLE_TYPES if kind not in SPELLINGS],
    "char(3)": ["grade", "int"],
    "date": ["timestamp", "timestamptz"],
    "timestamp": ["date", "timestamptz"],
    "timestamptz": ["date", "timestamp"],
    "time": ["timestamp", "timestamptz", "interval"],
    "interval": ["time"],
    "inet": ["cidr"],
    "cidr": ["inet"],
    "text[]": ["int[]"],
}
"""The other types that an assignment converts to the type of a column."""

FAILING = [
    ("int", "(100 / {})"),
    ("int", "(7 % {})"),
    ("numeric", "round(1.5 / {}, 2)"),
    ("float8", "floor(sqrt(CAST({} - 1 AS float8)))"),
    ("int", "CAST(32768 - {} AS smallint)"),
    ("int", "CAST(repeat('1', CAST(least({}, 3) AS int)) AS int)"),
    ("date", "make_date(2024, 1, CAST(least({}, 9) AS int))"),
]
"""The exceptions among the forms: each fails for the integer 0, and for no positive one."""

# A form has the type of its result. ``{tail}`` is the place of FILTER and OVER.
AGGREGATES = [
    ("int", "count(*){tail}"),
    ("int", "count({any}){tail}"),
    ("numeric", "sum({int}){tail}"),
    ("numeric", "sum({numeric}){tail}"),
    ("float8", "sum({float8}){tail}"),
    ("real", "sum({real}){tail}"),
    ("interval", "sum({interval}){tail}"),
    ("numeric", "round(avg({int}){tail}, 4)"),
    ("numeric", "round(avg({numeric}){tail}, 4)"),
    ("boolean", "bool_and({boolean}){tail}"),
    ("boolean", "bool_or({boolean}){tail}"),
    *((kind, name + "({" + kind + "}){tail}") for kind in ORDERED_TYPES for name in ("min", "max")),
]
GROUP_AGGREGATES = [
    ("int", "count(DISTINCT {any}){tail}"),
    ("numeric", "sum(DISTINCT {int}){tail}"),
    ("int", "length(string_agg({text}, '-'){tail})"),
    ("int", "percentile_disc(0.5) WITHIN GROUP (ORDER BY {int}){tail}"),
    ("float8", "percentile_cont(0.5) WITHIN GROUP (ORDER BY {int}){tail}"),
]
