"""One call of each function in the registry, and the operators, casts and aggregates that it lacks."""

from collections.abc import Iterator
from typing import NamedTuple

from crescando.compute.functions.registry import IMPLICIT, OVERLOADS, Overload


class Call(NamedTuple):
    """An expression or an aggregate, and the type of the former."""

    sql: str
    kind: str = ""

    def statement(self, table: str) -> str:
        """Return a query that needs the value of every row, and has a result of one row."""
        totals = {
            "": self.sql,
            "bool": f"count(*) FILTER (WHERE {self.sql})",
            "text": f"max(length({self.sql}))",
            "ordered": f"max({self.sql})",
        }
        return f"SELECT {totals.get(self.kind, f'count({self.sql})')} FROM {table}"


_ORDERED = (
    "int2",
    "int4",
    "int8",
    "float4",
    "float8",
    "numeric",
    "date",
    "timestamp",
    "timestamptz",
    "interval",
)
"""DuckDB does not compute an interval that is only counted."""

_VARYING = {
    "int2": "small",
    "int4": "i",
    "int8": "big",
    "float4": "unit::real",
    "float8": "unit",
    "numeric": "d",
    "bool": "b",
    "text": "s",
    "bytea": "s::bytea",
    "date": "day",
    "time": "ts::time",
    "timestamp": "ts",
    "timestamptz": "tz",
    "interval": "(ts - TIMESTAMP '2020-01-01')",
    "json": "doc::json",
    "jsonb": "doc::jsonb",
    "inet": "('10.0.0.0'::inet + i)",
    "_text": "ARRAY[s, digits]",
}
"""By type, the first argument. The others are constants."""

_CONSTANTS = {
    **dict.fromkeys(("int2", "int4", "int8"), "3"),
    **dict.fromkeys(("float4", "float8"), "2.5::float8"),
    "numeric": "2.5",
    "bool": "true",
    "text": "'a'",
    "bytea": "'a'::bytea",
    "date": "DATE '2001-02-03'",
    "time": "TIME '04:05:06'",
    "timestamp": "TIMESTAMP '2001-02-03 04:05:06'",
    "timestamptz": "TIMESTAMPTZ '2001-02-03 04:05:06+00'",
    "interval": "INTERVAL '15 minutes'",
    "json": """'{"a": 1}'::json""",
    "jsonb": """'{"a": 1}'::jsonb""",
    "inet": "'10.0.0.0/12'::inet",
    "_text": "ARRAY['a']",
}

_WRITTEN = {
    "ordered": """
        i + 3; i - small; i * 2.5; big / 7; big % 7; f * unit + 1; d * d; d / 7; -i; i & 255; i << 1;
        abs(i - 9); ceil(f); floor(d); round(d, 1); round(f); trunc(d); sign(i - 9); mod(i, 7);
        greatest(i, small); least(f, unit); coalesce(nullif(i, 3), 0); CASE WHEN b THEN i ELSE small END;
        d::float8; f::numeric; f::int; digits::int; digits::numeric; ts::date; day + 7;
        ts + INTERVAL '1 day'; ts + INTERVAL '1 month'; tz AT TIME ZONE 'Europe/Berlin';
        date_trunc('month', ts); date_trunc('minute', ts); date_trunc('week', tz); extract(year FROM ts);
        extract(dow FROM day); extract(epoch FROM ts); date_part('hour', tz);
        date_bin('15 minutes', ts, TIMESTAMP '2001-01-01');
        make_date(2000 + i % 30, 1 + i % 12, 1 + i % 28);
        make_timestamp(2000 + i % 30, 1 + i % 12, 1 + i % 28, 1, 2, unit); to_timestamp(f); acosh(f);
        exp(d / 9999); factorial(i % 20); width_bucket(d, 0, 9000, 30); width_bucket(f, 0, 100, 30);
        to_number(digits, '9999999'); to_date((2000 + i % 30)::text, 'YYYY'); position('word' IN s);
        cardinality(ARRAY[i, small]); jsonb_array_length(doc::jsonb -> 'b');
        json_array_length(doc::json -> 'b'); make_time(i % 24, i % 60, unit)""",
    "bool": """
        i < small; d = 7.5; s = 'a'; s < 'https://host5'; i BETWEEN 3 AND 9000; i IN (3, 5, 7);
        s IS NULL; b AND i > 9; i IS DISTINCT FROM small; s LIKE '%word7%'; s ILIKE '%page 7%';
        s ~ 'word[0-9]7'; s SIMILAR TO '%(word|page)7%'; s ^@ 'https://host5'; i = ANY(ARRAY[3, 5, 7]);
        (ts, ts + INTERVAL '1 day') OVERLAPS (TIMESTAMP '2020-02-01', TIMESTAMP '2020-03-01')""",
    "text": """
        s || digits; concat(s, i); i::text; d::text; f::text; ts::text;
        to_char(ts, 'YYYY-MM-DD HH24:MI'); to_char(d, '999G990D00'); chr(65 + i % 26);
        encode(s::bytea, 'hex'); format('%s: %s', i, s); array_to_string(ARRAY[s, digits], ',');
        json_build_object('a', i)::text; decode(digits, 'escape')::text; convert_to(s, 'UTF8')::text;
        convert_from(s::bytea, 'UTF8'); set_bit(s::bytea, 3, 1)::text;
        jsonb_insert(doc::jsonb, '{z}', '1')::text; parse_ident('a' || digits)::text""",
    "": """
        count(i); count(DISTINCT i); count(DISTINCT s); sum(i); sum(f); sum(d); sum(DISTINCT i); avg(i);
        avg(d); min(s); max(f) FILTER (WHERE b); bool_and(b); bool_or(b); bit_and(i); bit_or(i);
        bit_xor(i); length(string_agg(digits, ',')); cardinality(array_agg(i));
        mode() WITHIN GROUP (ORDER BY small); percentile_cont(0.5) WITHIN GROUP (ORDER BY f);
        percentile_disc(0.5) WITHIN GROUP (ORDER BY i); stddev(f); stddev(d); variance(i); corr(f, unit);
        covar_pop(f, unit); regr_slope(f, unit)""",
}
"""By the kind of their result: those without a signature, and those whose arguments must be meaningful."""


def _from_signature(overload: Overload) -> Call | None:
    name, kinds = overload.name, [each for each in overload.arguments if each not in IMPLICIT]
    if (
        name in ("_", "cast", "overlaps")
        or not kinds
        or kinds[0] not in _VARYING
        or not _CONSTANTS.keys() >= set(kinds)
    ):
        return None
    first = "i" if kinds == ["int8", "inet"] else _VARYING[kinds[0]]  # A larger offset would overflow.
    arguments = [first, *(_CONSTANTS[each] for each in kinds[1:])]
    if name[0].isalpha():
        sql = f"{name}({', '.join(arguments)})"
    else:
        sql = f"({arguments[0]} {name} {arguments[1]})" if arguments[1:] else f"({name} {arguments[0]})"
    return Call(sql, "ordered" if overload.result in _ORDERED else overload.result)


def calls() -> Iterator[Call]:
    """Yield the written calls, and one for each implementation whose name has none among those."""
    written = [Call(sql.strip(), kind) for kind, listed in _WRITTEN.items() for sql in listed.split(";")]
    yield from written
    named, seen = {each.sql.partition("(")[0] for each in written} - {"exp"}, set[str]()
    for name, overloads in OVERLOADS.items():
        for overload, function in overloads if name not in named else ():
            if function.operator not in seen and (call := _from_signature(overload)) is not None:
                seen.add(function.operator)
                yield call
