"""Statements with writes in WITH, listed and generated. PostgreSQL's result of each is predictable."""

# ruff: noqa: E501
from random import Random

TABLES = "tag", "post", "line", "note", "log"

SETUP = """
DROP VIEW IF EXISTS heavy
DROP TABLE IF EXISTS line, note, post, tag, log
CREATE TABLE tag (id serial PRIMARY KEY, name text UNIQUE, n int CHECK (n < 1000))
CREATE TABLE post (id int PRIMARY KEY, tag int, price numeric(6, 2), day date, words text[])
CREATE TABLE line (post int REFERENCES post, no int, n int, PRIMARY KEY (post, no))
CREATE TABLE note (id int PRIMARY KEY, post int REFERENCES post ON DELETE CASCADE)
CREATE TABLE log (id int, what text)
CREATE VIEW heavy AS SELECT id, n FROM tag WHERE n > 10
INSERT INTO tag (name, n) VALUES ('a', 10), ('b', 20), ('c', NULL), ('d', 40)
INSERT INTO post SELECT i, i % 3, i * 1.25, DATE '2024-01-01' + i, ARRAY['w', 'x' || i] FROM generate_series(1, 6) i
INSERT INTO line VALUES (1, 1, 5), (1, 2, 6), (2, 1, 7)
INSERT INTO note VALUES (1, 1), (2, 3), (3, 4)
INSERT INTO log VALUES (1, 'x'), (1, 'x'), (2, NULL)
""".strip().splitlines()

AGREEING = """
WITH moved AS (DELETE FROM tag WHERE n < 25 RETURNING id, name) INSERT INTO log SELECT * FROM moved
WITH p AS (INSERT INTO post (id) VALUES ('7') RETURNING id) INSERT INTO line SELECT id, i, 0 FROM p, generate_series(1, 3) i RETURNING *
WITH u AS (UPDATE tag SET n = n + 1 RETURNING *) SELECT count(*), sum(n) FROM u
WITH u AS (UPDATE post SET price = price * 1.19 RETURNING *) SELECT *, price / 3, day + 1, words[2] FROM u
WITH u(a, b) AS (UPDATE tag SET n = 1 RETURNING n, n, 'x', NULL, id) SELECT * FROM u
WITH u AS (UPDATE tag SET n = 1 RETURNING id, id) SELECT * FROM u
WITH u AS (UPDATE tag SET n = n + 1 RETURNING id) SELECT * FROM u a JOIN u b ON a.id < b.id
WITH u AS (UPDATE tag SET n = n + 1 RETURNING id) SELECT * FROM u LIMIT 0
WITH u AS (UPDATE tag SET n = n + 1 RETURNING id, n) SELECT json_agg(u ORDER BY id)::jsonb FROM u
WITH u AS (UPDATE tag SET n = n + 1 RETURNING id) SELECT id, generate_series(1, count(*)::int + 1) FROM u GROUP BY id
WITH u AS (UPDATE tag SET n = 0) VALUES (1), (2)
WITH u AS (UPDATE tag SET n = 0) SELECT * FROM tag
WITH u AS (UPDATE tag SET n = 0 RETURNING id) TABLE u
WITH u AS (UPDATE tag SET n = 0 WHERE false RETURNING *) SELECT * FROM u
WITH i AS (INSERT INTO tag (name) VALUES ('a') ON CONFLICT DO NOTHING RETURNING id, n) SELECT * FROM i UNION ALL SELECT id, NULL FROM tag WHERE name = 'a'
WITH i AS (INSERT INTO tag (name) VALUES ('z') ON CONFLICT DO NOTHING RETURNING id) SELECT id FROM i UNION ALL SELECT id FROM tag WHERE name = 'z'
WITH s AS (SELECT id FROM tag WHERE name = 'z'), i AS (INSERT INTO tag (name) SELECT 'z' WHERE NOT EXISTS (SELECT 1 FROM s) RETURNING id) SELECT * FROM i UNION SELECT * FROM s
WITH u AS (UPDATE tag SET n = 5 WHERE name = 'z' RETURNING id) INSERT INTO tag (name, n) SELECT 'z', 5 WHERE NOT EXISTS (SELECT 1 FROM u)
WITH u AS (UPDATE tag SET n = n * 2 RETURNING *) SELECT u.n, tag.n FROM u JOIN tag USING (id)
WITH u AS (UPDATE tag SET n = 0 RETURNING *) SELECT u.id, h.n FROM u LEFT JOIN heavy h ON h.id = u.id WHERE h.n IS NULL
WITH u AS (UPDATE tag SET n = 0 RETURNING *) SELECT u.id FROM heavy RIGHT JOIN u USING (id) WHERE heavy.n IS NULL
WITH u AS (UPDATE tag SET n = 0 RETURNING *) SELECT id, (SELECT sum(t.n) FROM tag t WHERE t.id <= u.id AND t.n > 10) FROM u
WITH u AS (UPDATE tag SET n = 0 RETURNING *) SELECT t.id, t.name, count(*) FROM u JOIN tag t ON t.id >= u.id GROUP BY t.id
WITH d AS (DELETE FROM log RETURNING *) SELECT count(*), (SELECT count(*) FROM public.log) FROM d
WITH tag AS (DELETE FROM tag WHERE id = 1 RETURNING *) SELECT * FROM tag UNION ALL SELECT * FROM public.tag
WITH log AS (DELETE FROM tag RETURNING id, name) INSERT INTO log SELECT * FROM log
WITH d AS (DELETE FROM log RETURNING id) SELECT * FROM d, (WITH d AS (SELECT 7 AS x), log AS (SELECT 8 AS y) SELECT * FROM d, log) z
WITH d AS (DELETE FROM log RETURNING *) INSERT INTO log SELECT DISTINCT * FROM d
WITH j AS (SELECT id FROM tag ORDER BY id LIMIT 2 FOR UPDATE SKIP LOCKED), u AS (UPDATE tag SET n = 0 FROM j WHERE tag.id = j.id RETURNING tag.*) SELECT * FROM u JOIN j USING (id)
WITH d AS (DELETE FROM log RETURNING id) SELECT post.id FROM post JOIN d USING (id) FOR UPDATE
WITH r AS (SELECT random() AS x), i AS (INSERT INTO log SELECT 3 FROM r WHERE x < 2 RETURNING id) SELECT a.x = b.x FROM r a, r b, i
WITH i AS (INSERT INTO log VALUES (3) RETURNING now() AS at) SELECT at = now() FROM i
WITH RECURSIVE d AS (DELETE FROM tag WHERE id IN (SELECT i FROM r) RETURNING id), r(i) AS (SELECT 1 UNION ALL SELECT i + 2 FROM r WHERE i < 4) SELECT * FROM d
WITH RECURSIVE d AS (DELETE FROM tag WHERE id = 1 RETURNING id), r AS (SELECT id FROM d UNION SELECT tag.id FROM r JOIN tag ON tag.id IN (r.id + 1, 1)) SELECT * FROM r
WITH d AS (DELETE FROM post WHERE id < 3 RETURNING id) DELETE FROM line WHERE post IN (SELECT id FROM d)
WITH d AS (DELETE FROM post WHERE id < 3 RETURNING id) DELETE FROM line WHERE post IN (SELECT id FROM d) AND no = 1
WITH d AS (DELETE FROM post WHERE id = 3 RETURNING id) SELECT note.id FROM d JOIN note ON note.post = d.id
WITH d AS (DELETE FROM note WHERE post = 3 RETURNING id), l AS (INSERT INTO log SELECT id FROM d) DELETE FROM post WHERE id = 3
WITH p AS (INSERT INTO post (id) VALUES (9)) INSERT INTO line VALUES (9, 1, 1)
WITH p AS (INSERT INTO post (id) VALUES (9)) INSERT INTO line VALUES (8, 1, 1)
WITH p AS (UPDATE post SET id = 9 WHERE id = 2) UPDATE line SET post = 9 WHERE post = 2
WITH a AS (UPDATE tag SET n = 1 WHERE id < 3) UPDATE tag SET n = 2 WHERE id > 1 RETURNING id
WITH a AS (UPDATE tag SET id = id + 10 WHERE id < 3 RETURNING 1) DELETE FROM tag WHERE id > (SELECT count(*) FROM a) RETURNING id
WITH i AS (INSERT INTO line VALUES (1, 3, 0) RETURNING no) UPDATE line l SET n = i.no FROM i WHERE l.post = 1
WITH d AS (DELETE FROM line WHERE post = 1 AND no <> ALL ('{2,3}')) INSERT INTO line VALUES (1, 2, 0), (1, 3, 0) ON CONFLICT DO NOTHING
WITH d AS (DELETE FROM tag WHERE id = 1) INSERT INTO tag VALUES (1, 'q', 0)
WITH i AS (INSERT INTO tag VALUES (1, 'a', 3) ON CONFLICT (id) DO UPDATE SET n = tag.n + excluded.n RETURNING *) SELECT * FROM i
WITH d AS (DELETE FROM log WHERE id = 2 RETURNING id) MERGE INTO tag USING d ON tag.id = d.id WHEN MATCHED THEN UPDATE SET n = 0
WITH d AS (DELETE FROM log RETURNING id) UPDATE tag SET n = 1000 WHERE id IN (SELECT id FROM d)
WITH d AS (DELETE FROM log RETURNING id) SELECT 1 / (id - 1) FROM d
WITH d AS (DELETE FROM log) SELECT * FROM d
WITH d AS (DELETE FROM log RETURNING id) SELECT missing FROM d
WITH a AS (INSERT INTO log SELECT id FROM b), b AS (DELETE FROM tag RETURNING id) SELECT 1
WITH RECURSIVE d AS (DELETE FROM log WHERE id IN (SELECT id FROM d) RETURNING id) SELECT 1
SELECT * FROM (WITH d AS (DELETE FROM log RETURNING id) SELECT * FROM d) x
INSERT INTO log WITH d AS (DELETE FROM tag RETURNING id) SELECT * FROM d
WITH a AS (WITH d AS (DELETE FROM log RETURNING id) SELECT * FROM d) SELECT * FROM a
CREATE VIEW v AS WITH d AS (DELETE FROM log RETURNING id) SELECT * FROM d
DECLARE c CURSOR WITH HOLD FOR WITH d AS (DELETE FROM log RETURNING id) SELECT * FROM d
""".strip().splitlines()

SINCE_17 = """
WITH m AS (MERGE INTO tag USING post ON tag.id = post.id WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (post.id) RETURNING merge_action() AS a, post.id) SELECT a, count(*) FROM m GROUP BY a
WITH m AS (MERGE INTO tag USING post ON tag.id = post.id WHEN MATCHED AND n = 10 THEN DELETE WHEN NOT MATCHED THEN INSERT VALUES (post.id) RETURNING 1) UPDATE tag SET n = (SELECT count(*) FROM m)
""".strip().splitlines()

REFUSED = """
WITH u AS (UPDATE log SET id = 5 RETURNING id) DELETE FROM log WHERE id IN (SELECT id FROM u)
WITH u AS (UPDATE tag SET n = 5 RETURNING id) INSERT INTO tag SELECT id FROM u ON CONFLICT (id) DO UPDATE SET n = 6
WITH d AS (DELETE FROM tag RETURNING id) MERGE INTO tag USING d ON tag.id = d.id WHEN NOT MATCHED THEN INSERT VALUES (d.id)
WITH d AS (DELETE FROM post WHERE id = 3 RETURNING id) DELETE FROM note WHERE post IN (SELECT id FROM d)
WITH u AS (UPDATE tag SET n = 5 RETURNING id) SELECT * FROM u JOIN tag USING (id) FOR UPDATE OF tag
WITH u AS (UPDATE tag SET n = 5 RETURNING id) SELECT pg_advisory_lock(id) FROM u
CREATE TABLE copy AS WITH d AS (DELETE FROM log RETURNING id) SELECT * FROM d
EXPLAIN ANALYZE WITH d AS (DELETE FROM log RETURNING id) SELECT * FROM d
""".strip().splitlines()
"""PostgreSQL runs these."""


def generated(rng: Random) -> str:
    """Return a chain of parts, each of which returns ``id`` and ``n``.

    Every part first counts the rows of the one before, which fixes the order in which PostgreSQL runs them.
    """
    parts, source = [], "(VALUES (1, 1), (3, 2)) AS s (id, n)"
    for number in range(rng.randint(2, 4)):
        after = f"(SELECT count(*) FROM {source}) >= 0"
        stored = rng.choice(["tag", "heavy", "(SELECT post AS id, n FROM line)"])
        test = rng.choice(
            [
                f"t.id % {rng.randint(2, 3)} = {rng.randint(0, 1)}",
                f"t.id {rng.choice(['', 'NOT'])} IN (SELECT id FROM {source})",
                f"t.n < (SELECT max(x.n) FROM {stored} x WHERE x.id > {rng.randint(0, 2)})",
                f"EXISTS (SELECT 1 FROM {stored} x WHERE x.id = t.id + 1 AND x.n > {rng.randint(0, 20)})",
            ]
        )
        rows = f"FROM {rng.choice([f'{stored} t', f'(SELECT * FROM {source}) t'])} WHERE {after} AND {test}"
        body = rng.choice(
            [
                f"SELECT t.id, t.n {rows}",
                f"SELECT s.id, t.n FROM {source} LEFT JOIN {stored} t USING (id) WHERE {after} AND s.id > 0",
                f"UPDATE tag t SET n = n + {rng.randint(1, 9)} WHERE {after} AND {test} RETURNING id, n",
                f"UPDATE line SET n = n + 1 WHERE {after} AND no = 1 RETURNING post AS id, n",
                f"INSERT INTO line SELECT {rng.randint(1, 8)}, 1, 0 WHERE {after} RETURNING post AS id, n",
                f"DELETE FROM tag t WHERE {after} AND {test} RETURNING id, n",
                f"INSERT INTO tag (id, n) SELECT t.id + {rng.randint(0, 9)}, max(t.n) {rows} GROUP BY t.id "
                "ON CONFLICT DO NOTHING RETURNING id, n",
                f"INSERT INTO log SELECT t.id, t.n::text {rows} RETURNING id, what::int AS n",
            ]
        )
        parts.append(body)
        source = f"p{number} AS s"
    *common, main = parts
    return f"WITH {', '.join(f'p{n} AS ({each})' for n, each in enumerate(common))} {main}"
