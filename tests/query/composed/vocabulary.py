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
}
PLAIN_TYPES = "int", "numeric", "text", "boolean"
"""Their literals need no cast."""
COMMON_TYPES = *PLAIN_TYPES, "float8", "date"
"""Both dialects have the same forms for them."""
ORDERED_TYPES = "int", "numeric", "float8", "text", "date", "timestamp", "interval"
"""They have ``min`` and ``max``."""

DECLARED = {"bigint": "int", "smallint": "int", "numeric(8,2)": "numeric", "varchar(200)": "text"}
TABLES = {
    "facts": {"id": "int", "k": "int", "n": "numeric(8,2)", "f": "float8", "s": "text", "d": "date"},
    "kinds": {"id": "int", "k": "smallint", "s": "varchar(200)", "b": "boolean", "u": "uuid"},
    "pairs": {"id": "int", "k": "int", "n": "numeric", "ts": "timestamp", "span": "interval"},
    "events": {"k": "int", "m": "bigint", "n": "numeric(8,2)", "s": "text", "b": "boolean"},
    "notes": {"k": "int", "s": "text", "j": "jsonb", "a": "int[]"},
}
KEYS = {"facts": ["id"], "kinds": ["id"], "pairs": ["id", "k"]}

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
    ],
    "float8": ["({float8} + {float8})", "({float8} * {int})", "floor({float8})", "CAST({int} AS float8)"],
    "text": [
        "({text} || {text})",
        "upper({text})",
        "substr({text}, 1, 1)",
        "CAST({int} AS text)",
        "({jsonb} ->> 'k')",
        "to_char({timestamp}, 'YYYY-MM')",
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
        "({date} < (SELECT current_date - 1))",
    ],
    "date": ["({date} + 1)", "CAST({timestamp} AS date)"],
    "timestamp": ["date_trunc('month', {timestamp})", "({timestamp} + {interval})", "({date} + {interval})"],
    "interval": ["({timestamp} - {timestamp})", "({interval} + {interval})"],
    "jsonb": ["({jsonb} -> 'k')", "jsonb_build_object('k', {int})"],
    "int[]": ["array_append({int[]}, CAST({int} AS int))"],
    "uuid": [],
}

# A form has the type of its result. ``{tail}`` is the place of FILTER and OVER.
AGGREGATES = [
    ("int", "count(*){tail}"),
    ("int", "count({any}){tail}"),
    ("numeric", "sum({int}){tail}"),
    ("numeric", "sum({numeric}){tail}"),
    ("float8", "sum({float8}){tail}"),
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
