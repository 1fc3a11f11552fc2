"""Generates conditional expressions whose arguments fail on the rows that do not need them.

In the rows with ``q = 0``, every `FALLIBLE` expression fails, and no column is NULL.
"""

COLUMNS = """id int PRIMARY KEY, g int, q int, big int8, word text, i int8, n numeric, p numeric(12,2),
    f float8, s text, b bool, d date, at timestamp, span interval, j jsonb, a int8[]"""
ROWS = """
SELECT id, id % 4, id % 3, CASE id % 3 WHEN 0 THEN 9223372036854775807 ELSE id END,
    CASE id % 3 WHEN 0 THEN 'x' ELSE (1 + id % 9)::text END, k, round(k / 4.0, id % 3), k / 4.0, k / 8.0,
    's' || k, k > 3, date '2024-01-01' + k, timestamp '2024-01-01' + k * interval '1 hour',
    k * interval '1 minute', k::text::jsonb, CASE WHEN k >= 0 THEN ARRAY[k::int8] END
FROM (SELECT id, CASE WHEN id % 3 = 0 OR id % 2 = 0 THEN id % 7 END AS k FROM generate_series(1, 60) id) x
"""
SETUP = (
    f"CREATE TABLE t ({COLUMNS})",
    f"INSERT INTO t {ROWS}",
    "CREATE TABLE u (k int PRIMARY KEY, r int)",
    "INSERT INTO u VALUES (0, 0), (1, 1), (2, 2), (3, 0)",
)

FALLIBLE = {
    "i": ["t.id / t.q", "t.id % t.q", "t.big + 1", "t.big * 2", "t.big::int2", "t.word::int"],
    "n": ["t.id::numeric / t.q", "t.word::numeric", "round(ln(t.q::numeric), 3)"],
    "p": ["t.big::numeric(12,2)", "round(1.5 / t.q, 2)", "t.big::numeric(6,1) * 1.5"],
    "f": ["t.id::float8 / t.q", "sqrt(t.q - 1)", "t.word::float8", "sign(t.big * 1e300::float8)"],
    "s": ["substr(t.word, 1, t.q - 1)", "split_part(t.word, ',', t.q)", "upper({}::text)"],
    "b": ["{} > 4", "{} IN (1, 2, 5)", "{} IS NULL", "{} BETWEEN 2 AND 9"],
    "d": ["make_date(2024, t.q, 1)", "('2024-01-0' || t.word)::date", "date '2024-01-01' + {}::int"],
    "at": ["('2024-01-0' || t.word)::timestamp", "timestamp '2024-01-01' + {} * interval '1 day'"],
    "span": ["interval '1 hour' / t.q", "(t.word || ' hours')::interval"],
    "j": ["t.word::jsonb", "to_jsonb({})"],
    "a": ["ARRAY[{}::int8]", "string_to_array(t.word, ',')::int8[]"],
}
"""By the column of their type. Braces stand for a fallible integer."""

SUBQUERIES = [
    "(SELECT o.{0} FROM t o WHERE o.id < 7 AND o.q = t.q AND o.id > 2)",
    "(SELECT o.{0} FROM t o WHERE o.id = 6 / t.q)",
    "(SELECT {1} FROM u o WHERE o.k = t.g)",
]
FORMS = [
    *["coalesce({safe}, {fallible})"] * 3,
    "coalesce(NULL, {safe}, {fallible}, {column})",
    "coalesce(nullif({column}, {column}), {safe}, {fallible})",
    "coalesce({safe}, nullif({fallible}, {column}), {fallible})",
    "coalesce({safe}, coalesce({fallible}, {column}))",
    "coalesce(CASE WHEN t.q > 0 THEN {fallible} END, {safe})",
    "CASE WHEN t.q = 0 THEN {safe} ELSE {fallible} END",
    "CASE WHEN {column} IS NOT NULL THEN {column} ELSE coalesce(nullif({fallible}, {safe}), {fallible}) END",
    "CASE t.q WHEN 1 THEN {fallible} WHEN 2 THEN {fallible} ELSE {safe} END",
    "CASE WHEN {column} IS NOT NULL THEN {safe} WHEN {fallible} IS NOT NULL THEN {fallible} END",
]

SCANS = [
    "SELECT id, {safe} FROM t",
    "SELECT id, {safe}, {other} FROM t WHERE g < 3",
    "SELECT id FROM t WHERE {safe} = {column}",
    "SELECT id FROM t WHERE {safe} IS NOT NULL AND {other} IS NOT NULL",
    "SELECT id FROM t WHERE nullif(g, 0) > 2 OR {safe} IS NOT NULL",
    "SELECT {safe}, count(*) FROM t GROUP BY 1",
    "SELECT g, count({safe}), sum({number}), max({number}) FROM t GROUP BY g",
    "SELECT count({fallible}) FILTER (WHERE q > 0), count(DISTINCT {safe}) FROM t",
    "SELECT g, avg({fallible_number}) FILTER (WHERE q > 0), sum({number}) FROM t GROUP BY g",
    "SELECT id FROM t ORDER BY {number}, id LIMIT 9",
    "SELECT id FROM t WHERE {number} > 2",
]
BY_KEY = [
    "SELECT {safe} FROM t WHERE id = {key}",
    "UPDATE t SET {name} = {safe} WHERE id = {key} RETURNING {name}",
    "DELETE FROM t WHERE id = {key} AND {safe} IS NOT NULL RETURNING {other}",
]
JOINS = [
    "SELECT k, sum({number}), count({safe}) FROM t JOIN u ON k = g GROUP BY k",
    "SELECT id, k FROM t JOIN u ON k = {integer}",
    "SELECT id, k FROM t LEFT JOIN u ON k = g AND {number} > r",
    "SELECT id, coalesce(i, 6 / r) FROM t JOIN u ON k = q WHERE {safe} IS NOT NULL",
    "SELECT id, coalesce(k, {fallible_number}) FROM t LEFT JOIN u ON k = 2 * q",
    "SELECT t.id, coalesce(v.{name}, {fallible}) FROM t JOIN t v ON v.id = t.id",
]
REMAINDERS = [
    "SELECT id, {safe} FROM (SELECT * FROM t ORDER BY id LIMIT 50) t",
    "SELECT id, sum({number}) OVER (PARTITION BY g) FROM (SELECT * FROM t ORDER BY id LIMIT 50) t",
]
OTHER_READS = [
    "SELECT id, coalesce(first_value({column}) OVER (PARTITION BY id), {fallible}) FROM t",
    "SELECT id, count({fallible}) FILTER (WHERE q > 0) OVER (ORDER BY id) FROM t",
    "SELECT id, coalesce(max(i), {fallible_number}) FROM t GROUP BY id",
    "SELECT q, coalesce(max({number}), sum(id) / q) FROM t GROUP BY q HAVING coalesce(max(i), 1 / q) > 0",
    "SELECT g, count({safe}), count({fallible}) FILTER (WHERE q > 0) FROM t GROUP BY ROLLUP (g)",
    "SELECT id, coalesce(x, {fallible}) FROM (SELECT *, {safe} AS x FROM t) t",
    "SELECT id, coalesce((SELECT v.{name} FROM t v WHERE v.id = t.id), {fallible}) FROM t",
    "SELECT k, (SELECT sum({number}) FROM t WHERE g = u.k) FROM u",
    "SELECT q, coalesce(max({number}), (SELECT k FROM u WHERE r = q)) FROM t GROUP BY q",
    """SELECT q, CASE WHEN rank() OVER (ORDER BY q) > 1 THEN (SELECT k FROM u WHERE r = q) END, sum({number})
        FROM t GROUP BY q""",
    "SELECT id, coalesce(CASE WHEN random() < 2 THEN i END, id / q, id / q) FROM t",
    "SELECT coalesce(n, (SELECT 1.0 / r FROM u WHERE k = q)), count({safe}) FROM t GROUP BY 1",
    "SELECT id, coalesce(b, {fallible_number} IN (SELECT k FROM u)) FROM t",
    f"SELECT id, coalesce(b, id / q IN {tuple(range(40))}), coalesce(b, id / q IN (1, 2, NULL)) FROM t",
    """WITH w AS (SELECT sum(k / r) AS x FROM u)
        SELECT id, coalesce({number}, (SELECT max(k) FROM u), (SELECT x FROM w)) FROM t""",
    "SELECT id, rank() OVER (ORDER BY coalesce(g, (SELECT k FROM u))) FROM t",
    "SELECT id, coalesce(b, (SELECT id / q FROM u WHERE k = g) IN (SELECT k FROM u)) FROM t",
    "SELECT {safe} FROM t UNION SELECT {other} FROM t",
    "SELECT id, coalesce({number}, 0, (SELECT k FROM u)), coalesce(g, (SELECT max(k / r) FROM u)) FROM t",
    "SELECT array_agg({fallible_number} ORDER BY id / q, id) FILTER (WHERE q > 0) FROM t",
    "SELECT sum(DISTINCT {number}), sum(DISTINCT {fallible_number}) FILTER (WHERE q > 0) FROM t",
]
WRITES = [
    "UPDATE t SET {name} = {safe}; SELECT id, {name} FROM t",
    "UPDATE t SET g = 3 - g WHERE {safe} = {column}; SELECT id, g, {other} FROM t",
    "UPDATE t SET {name} = {safe} FROM u WHERE k = g RETURNING id, {name}",
    "UPDATE t SET g = coalesce(g, (SELECT k FROM u)), i = {integer} RETURNING id, g, i",
    "DELETE FROM t WHERE {number} > 2 RETURNING id",
    "INSERT INTO t (id, {name}) SELECT -id, {safe} FROM t RETURNING id, {name}",
]
WITHOUT_SUBQUERIES = [
    "UPDATE t SET g = 1 RETURNING id, {safe}",
    "INSERT INTO t (id) VALUES (3), (4), (5) ON CONFLICT (id) DO UPDATE SET {name} = {safe} RETURNING {name}",
    """INSERT INTO t SELECT * FROM t ON CONFLICT (id)
        DO UPDATE SET {name} = coalesce(excluded.{name}, {fallible}) WHERE {number} > 1 RETURNING {other}""",
]
DEFINITIONS = [
    "CREATE VIEW w AS SELECT id, {safe} AS x FROM t; SELECT * FROM w",
    f"""CREATE TABLE c ({COLUMNS}, CHECK ({{unqualified}} >= 0)); INSERT INTO c SELECT * FROM t;
        UPDATE c SET q = q * q, i = i + 1; SELECT id FROM c""",
    f"""CREATE TABLE c ({COLUMNS}, x float8 GENERATED ALWAYS AS ({{unqualified}}) STORED);
        INSERT INTO c SELECT * FROM t; UPDATE c SET q = q * q, i = i + 1; SELECT id, x FROM c""",
]
FAILING = [
    "SELECT coalesce({fallible}, {safe}) FROM t",
    "SELECT coalesce(nullif({column}, {column}), {fallible}, {safe}) FROM t WHERE id = 3",
    "SELECT count(coalesce(CASE WHEN id <> 9 THEN {column} END, {fallible})) FROM t",
    "SELECT nullif({column}, {fallible}) FROM t",
]


class Generator:
    """Fills the templates of statements."""

    def __init__(self, rng, *, has_subqueries=False):
        self._rng, self._has_subqueries = rng, has_subqueries

    def fallible(self, name):
        rng = self._rng
        term = rng.choice(FALLIBLE[name]).format(f"({rng.choice(FALLIBLE['i'])})")
        if self._has_subqueries and rng.random() < 0.4:
            return rng.choice(SUBQUERIES).format(name, term)
        return f"({term})"

    def safe(self, name):
        """Return an expression that neither fails nor is NULL where ``q = 0``."""
        term = column = f"t.{name}"
        for form in self._rng.choices(FORMS, k=self._rng.choice([1, 1, 2])):
            term = form.format(safe=term, fallible=self.fallible(name), column=column)
        return term

    def script(self, template):
        name, number = self._rng.choice(list(FALLIBLE)), self._rng.choice("iinpf")
        return template.format(
            name=name,
            column=f"t.{name}",
            safe=self.safe(name),
            other=self.safe(name),
            fallible=self.fallible(name),
            number=self.safe(number),
            fallible_number=self.fallible(number),
            integer=self.safe("i"),
            unqualified=self.safe(number).replace("t.", ""),
            key=self._rng.choice([3, 5, 6, 9]),
        )
