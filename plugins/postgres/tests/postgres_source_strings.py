"""Accented, mixed-case strings around changes of daylight saving time, and seeded queries on them."""

import random
import re
from pathlib import Path

NAMES = [
    *("Zug", "zug", "Évian", "evian", "évian", "de Bilt", "De Bilt", "Debilt", "d'Arcy", "Ålesund", "Aarhus"),
    *(
        "Łódź",
        "İzmir",
        "ıslak",
        "Straße",
        "Strasse",
        "ΟΔΟΣ",
        "Ёлка",
        "東京",
        "a_b",
        "a-b",
        "A b",
        "10",
        "9",
        "",
    ),
    *("São Paulo", "sao paulo", "Côte", "Coté", "_x", "~y", "Œuvre", "ǆ", "😀"),
]
PATTERNS = [
    *(
        r"^\w+$",
        r"\W",
        r"\m\w",
        r"\w\M",
        r"\y",
        r"\Y.",
        r"\yp",
        r"\s|\d",
        r"^\w{3,30}$",
        r"(\w)_\w\y",
        "[^\\w-]",
    ),
    *(
        "[[:upper:]]",
        "[[:lower:]]+",
        "^[[:alpha:]]{2}",
        "[[:punct:]]",
        "[^[:print:]]",
        "é",
        "[à-ÿ]",
        "ǅ",
        "ς",
        "i",
    ),
]


def _literal(string):
    return "NULL" if string is None else "'{}'".format(string.replace("'", "''"))


def schema(seed, other_collation='"C"'):
    """Return a script for two tables. The column ``code`` has a collation of its own."""
    rng = random.Random(seed)

    def name():
        return _literal(rng.choice([*NAMES, None]))

    def instant():
        day = rng.choice(["2024-03-10", "2024-04-01", "2024-11-03", "2025-01-01"])
        return f"timestamptz '{day} 00:00+00' + interval '{rng.randrange(-600, 900)} minutes'"

    towns = (f"({n}, {name()}, {name()}, {name()}, ARRAY[{name()}, {name()}]::text[])" for n in range(60))
    sales = (
        f"({n}, {rng.randrange(66)}, {name()}, {instant()}, jsonb_build_object('k', {name()}::text))"
        for n in range(200)
    )
    return f"""
        CREATE TABLE towns (
            id int PRIMARY KEY, name text, code varchar(20) COLLATE {other_collation},
            pad char(10), tags text[]);
        CREATE TABLE sales (id int PRIMARY KEY, town int, buyer varchar(20), at timestamptz, facts jsonb);
        INSERT INTO towns VALUES {", ".join(towns)}; INSERT INTO sales VALUES {", ".join(sales)};
        CREATE VIEW joined AS
            SELECT s.id, name, code, pad, tags, buyer, at, facts
            FROM sales s LEFT JOIN towns t ON t.id = town;
        CREATE VIEW firsts AS
            SELECT * FROM joined WHERE buyer < 'e' OR name > 'S' ORDER BY name, id LIMIT 70"""


def _dashboards():
    return Path(__file__).with_name("dashboards.sql").read_text(encoding="utf-8").split("\n-- Statements\n")


def shop():
    """Return a script for the tables of the dashboards, with these names among their strings."""
    name = f"(ARRAY[{', '.join(map(_literal, NAMES))}])[id % {len(NAMES)} + 1]"
    return f"""{_dashboards()[0]}
        UPDATE customers SET name = {name} || ' ' || name, email = {name} || email,
            segment = CASE id % 4 WHEN 0 THEN {name} ELSE segment END,
            country = CASE id % 5 WHEN 0 THEN left({name}, 2) ELSE country END;
        UPDATE products SET title = {name} || title,
            category = CASE id % 2 WHEN 0 THEN {name} ELSE category END;
        UPDATE orders SET status = {name} WHERE id % 9 = 0;
        UPDATE orders SET channel = {name} WHERE id % 8 = 0;
        UPDATE events SET host = {name} WHERE id % 4 = 0; UPDATE events SET kind = {name} WHERE id % 9 = 0"""


def dashboard_statements():
    """Return statements in the shapes that BI tools generate."""
    return [each for each in map(str.strip, re.split(r"(?m)^-- .*$", _dashboards()[1])) if each]


class Queries:
    """Each query has a total order, so that its rows can be compared as a list."""

    def __init__(self, seed):
        self._rng = random.Random(seed)

    def _constant(self):
        return _literal(self._rng.choice(NAMES))

    def _string(self, depth=2):
        rng = self._rng
        if not depth or rng.random() < 0.4:
            simple = "name", "name", "buyer", "code", "pad::text", "(facts ->> 'k')", "tags[1]"
            return rng.choice([*simple, "to_char(at, 'Mon dd HH24')", "at::date::text"])
        a, b = self._string(depth - 1), self._string(depth - 1)
        return rng.choice(
            [
                f"{rng.choice(['lower', 'upper', 'initcap'])}({a})",
                f"{rng.choice(['coalesce', 'least', 'greatest', 'nullif'])}({a}, {b})",
                f"({a} || {self._constant()})",
                f"left({a}, {rng.randint(1, 3)})",
                f"CASE WHEN {self._condition(depth - 1)} THEN {a} ELSE {self._constant()} END",
                f"CASE WHEN id % 2 = 0 THEN {self._constant()} ELSE {self._constant()} END",
                f'({a} COLLATE "C")',
                f"regexp_replace({a}, '{rng.choice(PATTERNS)}', '<\\&>', '{rng.choice(['g', 'gi', 'i'])}')",
                f"substring({a} FROM '{rng.choice(PATTERNS)}')",
            ]
        )

    def _condition(self, depth=1):
        rng = self._rng
        a, operator = self._string(depth), rng.choice(["<", "<=", ">", ">="])
        return rng.choice(
            [
                f"{a} {operator} {self._constant()}",
                f"{a} {operator} {self._string(depth)}",
                f"pad {operator} {self._constant()}",
                f"{a} BETWEEN {rng.choice('aAdé')!r} AND {rng.choice('eSzZ')!r}",
                f"({a}, id) {operator} ({self._constant()}, 100)",
                f"{a} {operator} ANY (ARRAY[{self._constant()}, {self._constant()}])",
                f"{a} {operator} ALL (SELECT name FROM towns WHERE id < 3 AND name IS NOT NULL)",
                f"{a} {operator} (SELECT max(buyer) FROM sales WHERE id < 4)",
                f"upper({a}) = upper({self._constant()})",
                f"{a} ILIKE '{rng.choice(['é', 'Z', 'de', 'i', 'ё'])}%'",
                f"{a} {rng.choice(['~', '~*', '!~'])} '{rng.choice(PATTERNS)}'",
                f"facts {operator} jsonb_build_object('k', {a})",
                f"at {operator} '2024-{rng.choice(['03-10', '04-01', '11-03'])}'",
            ]
        )

    def query(self):
        rng = self._rng
        a, b, order = self._string(), self._string(1), rng.choice(["", "DESC", "NULLS FIRST"])
        offset = rng.choice(["'1 day'", "'22 days'", "'2 months'", "'90 minutes'", "'1 day 2 hours'"])
        frame = rng.choice([f"{offset} PRECEDING", f"BETWEEN '1 day' PRECEDING AND {offset} FOLLOWING"])
        bucket = f"date_trunc('{rng.choice(['month', 'day'])}', nullif(at, '2024-04-01'))"
        elements = rng.choice(
            ["unnest(tags)", f"regexp_split_to_table({b}, ' ')", "unnest(ARRAY[code, 'a'])"]
        )
        operator = rng.choice(["UNION", "UNION ALL", "EXCEPT"])
        columns = "s.id, name, code, pad, tags, buyer, at, facts"
        inner = f"(SELECT {columns} FROM sales s JOIN towns t ON t.id = town) j"
        rows = rng.choice(["joined", "firsts", inner, inner])
        rows += rng.choice(["", f" WHERE {self._condition()}"])
        return rng.choice(
            [
                f"SELECT id, {a} AS k FROM {rows} ORDER BY k {order}, id LIMIT {rng.randint(1, 40)}",
                f"SELECT id FROM {rows} ORDER BY {a} {order}, {b}, id",
                f"SELECT facts, greatest(facts, jsonb_build_object('k', {a})), id "
                f"FROM {rows} ORDER BY {rng.randint(1, 2)} {order}, id",
                f"SELECT id, least(ARRAY[facts], ARRAY[to_jsonb({a}), facts]) "
                f"FROM {rows} ORDER BY 2 {order}, id",
                f"SELECT min(ARRAY[to_jsonb({a}), facts]), max(ARRAY[facts]) FROM {rows}",
                f"SELECT * FROM towns ORDER BY {rng.randint(2, 5)} {order}, 1",
                f"SELECT {a} AS k, count(*), min({b}), max(pad) FROM {rows} GROUP BY 1 ORDER BY 1 {order}",
                f"SELECT DISTINCT {a} FROM {rows} ORDER BY 1 {order}",
                f"SELECT DISTINCT ON (name) name, id FROM {rows} ORDER BY name {order}, {a}, id",
                f"SELECT id, rank() OVER (ORDER BY {a} {order}) FROM {rows} ORDER BY 1",
                f"SELECT id, max({a}) OVER (ORDER BY id) FROM {rows} ORDER BY 1",
                f"SELECT string_agg({a}, ',' ORDER BY {b} {order}, id), count(DISTINCT {b}) FROM {rows}",
                f"SELECT array_agg(DISTINCT {a}), string_agg(DISTINCT {self._string(0)}, ',') FROM {rows}",
                f"SELECT percentile_disc(0.3) WITHIN GROUP (ORDER BY {a}), min(tags) FROM {rows}",
                f"SELECT mode() WITHIN GROUP (ORDER BY {a}) FROM {rows}",
                f"SELECT {a} FROM {rows} {operator} SELECT 'm' ORDER BY 1",
                f"WITH w (k) AS (SELECT {a} FROM {rows}) SELECT * FROM w WHERE k > 'd' ORDER BY k",
                f"SELECT k FROM (SELECT unnest(tags) FROM {rows}) u (k) ORDER BY k {order}",
                f"SELECT u.* FROM (SELECT * FROM {rows}) r, {elements} u ORDER BY 1 {order}",
                f"SELECT {elements}, count(*) FROM {rows} GROUP BY 1 ORDER BY 1 {order}",
                f"SELECT (t).{rng.choice(['name', 'code'])} FROM towns t ORDER BY 1 {order}",
                f"SELECT id, count(*) OVER (ORDER BY {bucket} {order} RANGE {frame}) FROM {rows} ORDER BY 1",
                f"SELECT {bucket}, sum(count(*)) OVER (ORDER BY {bucket} {order} RANGE {frame}) "
                f"FROM {rows} GROUP BY 1 ORDER BY 1",
                f"SELECT name, buyer, count(*) FROM {rows} GROUP BY ROLLUP (name, buyer) ORDER BY 1, 2, 3",
                f"SELECT date_trunc('month', at), max({a}) FROM {rows} GROUP BY 1 ORDER BY 1",
            ]
        )
