"""On any input, the parser and PostgreSQL's binder raise only their own errors."""

# ruff: noqa: E501

import random
import re

import pytest

import crescando
from crescando.errors import PostgresError, SqlError, StatementError
from crescando.sql.parser import parse
from crescando.sql.parser.queries import QueryParser
from crescando.sql.postgres.translator import PostgresTranslator
from tests.scale import scaled
from tests.sql import differential, generator

OTHERS = """
WITH RECURSIVE r(n) AS (VALUES (1) UNION ALL SELECT n + 1 FROM r WHERE n < 3) SELECT * FROM r a NATURAL JOIN r b
SELECT DISTINCT ON (s) s, sum(i) FILTER (WHERE b) OVER w FROM t WINDOW w AS (ORDER BY id ROWS 1 PRECEDING) FOR UPDATE
SELECT i, percentile_cont(0.5) WITHIN GROUP (ORDER BY x) FROM t GROUP BY ROLLUP (i, (s, b)) FETCH FIRST 1 ROW ONLY
SELECT trim(BOTH 'x' FROM s), position('a' IN s), extract(year FROM now() + interval '1' day), i = ANY (ARRAY[1, $1]) FROM t
SELECT * FROM (t JOIN u USING (id)), LATERAL (SELECT t.i) q (a), generate_series(1, 2) g WHERE (a, g) IN (TABLE t)
INSERT INTO t AS a (id, s) VALUES (1, DEFAULT), (2, 'b') ON CONFLICT (id) DO UPDATE SET (s, i) = ('a', 1) RETURNING *
UPDATE t SET (s) = (SELECT current_user), i = $1::int FROM u WHERE u.id = t.id
CREATE TABLE a (k serial PRIMARY KEY, v varchar(3) DEFAULT 'a' CHECK (v > ''), n int GENERATED ALWAYS AS IDENTITY (START 1) REFERENCES t)
ALTER TABLE t ADD z text DEFAULT 'a', ALTER i TYPE bigint USING i + 1, DROP s CASCADE, ALTER id RESTART WITH 5
CREATE VIEW v (a) AS SELECT avg(i) FROM t
CREATE UNIQUE INDEX i ON t (s DESC, (i + 1)) WHERE b
COMMENT ON TABLE t IS 'x'
""".strip().splitlines()
NOISE = [
    "(",
    ")",
    ",",
    ".",
    "*",
    ";",
    "'",
    '"',
    "::",
    "[",
    "$0",
    "?",
    "1e999",
    "9" * 5000,
    "\0",
    "é",
    "/*",
    "--",
    "-",
]


def mutants(seed, n):
    rng = random.Random(seed)
    originals = [*OTHERS * 4, *(generator.statement(each).sql for each in range(50))]
    originals = [re.findall(r"'[^']*'|::|[\w$]+|\S", each) for each in originals]
    words = [*NOISE * 20, *sorted({word for each in originals for word in each})]
    for _ in range(n):
        parts = list(rng.choice(originals))
        for _ in range(rng.randint(1, 3)):
            at, other = rng.randrange(len(parts) + 1), rng.choice(originals)
            start = rng.randrange(len(other))
            new = rng.choice([[], [rng.choice(words)], other[start : start + rng.randint(1, 8)]])
            parts[at : at + rng.choice([0, 1, 1, 2, 100])] = new
        yield " ".join(parts)


@pytest.fixture(scope="module")
def schemas():
    with crescando.open() as store:
        for table in generator.TABLES:
            store.sql(differential._create(table))
        return store.schemas()


def foreign_errors(action, own, statements):
    found, n_accepted = [], 0
    for text in statements:
        try:
            action(text)
            n_accepted += 1
        except own:
            pass
        except Exception as error:  # noqa: BLE001
            found.append(f"{text:.300}: {error!r}")
    assert n_accepted
    return found


def test_the_parser_raises_only_sql_errors():
    assert foreign_errors(parse, SqlError, mutants(1, scaled(4000, 100_000))) == []


def test_the_binder_raises_only_postgresql_errors(schemas):
    statements = mutants(2, scaled(4000, 100_000))
    assert (
        foreign_errors(lambda text: PostgresTranslator().translate(text, schemas), PostgresError, statements)
        == []
    )


def test_a_planted_bug_is_found(monkeypatch):
    monkeypatch.setattr(QueryParser, "_grouping", lambda self: self.tokens[10**6])
    assert foreign_errors(parse, SqlError, mutants(1, 200))


@pytest.mark.parametrize(
    ("statement", "sqlstate"),
    [
        ("SELECT " + "(" * 100_000 + "1" + ")" * 100_000, "54001"),
        ("SELECT " + "NOT " * 5000 + "true", "54001"),
        ("SELECT " + " + ".join(["count(*)"] * 5000), "54001"),
        ("WITH RECURSIVE r(n) AS (SELECT 1 UNION ALL SELECT max(n) FROM r) SELECT n FROM r", "42P19"),
    ],
    ids=["parentheses", "prefixes", "chain", "endless"],
)
def test_what_cannot_be_evaluated_is_refused(statement, sqlstate):
    with crescando.open(timeout_s=20) as store, pytest.raises(StatementError) as caught:
        store.sql(statement)
    assert caught.value.sqlstate == sqlstate
