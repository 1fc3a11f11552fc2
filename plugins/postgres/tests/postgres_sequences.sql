-- Options and functions
SELECT lastval()
CREATE SEQUENCE s
CREATE SEQUENCE s
CREATE SEQUENCE IF NOT EXISTS s START 9
CREATE TABLE s (a int)
SELECT last_value, is_called FROM s
SELECT currval('s')
SELECT nextval('s'), nextval('public.S'::regclass), currval('"s"'::text), lastval()
SELECT q.last_value, is_called FROM public.s q
SELECT setval('s', 40), currval('s'), nextval('s')
SELECT pg_catalog.setval('s', 70, false), currval('s')
SELECT last_value, is_called FROM s
ALTER SEQUENCE s INCREMENT 5
SELECT nextval('s'), nextval('s') + 1 AS n
SELECT setval('s', nextval('s') + 100), nextval('s' || '')
SELECT setval('s', NULL), nextval(NULL)
SELECT setval('s', 0)
SELECT setval('s', 1.5)
SELECT nextval('nothing')
SELECT nextval('s', 1)
CREATE SEQUENCE bad INCREMENT 0
CREATE SEQUENCE bad START 0
CREATE SEQUENCE bad MINVALUE 5 MAXVALUE 5
CREATE SEQUENCE bad AS smallint MAXVALUE 40000
CREATE SEQUENCE bad AS text
CREATE SEQUENCE bad CACHE 0
CREATE SEQUENCE bad CYCLE NO CYCLE
CREATE SEQUENCE bad OWNED BY nobody
CREATE SEQUENCE bad OWNED BY nobody.id
CREATE SEQUENCE ring MINVALUE 2 MAXVALUE 9 INCREMENT 3 START 3 CYCLE
SELECT nextval('ring') FROM generate_series(1, 8)
ALTER SEQUENCE ring NO CYCLE
SELECT nextval('ring')
SELECT nextval('ring')
ALTER SEQUENCE ring MAXVALUE 4
ALTER SEQUENCE ring NO MAXVALUE AS smallint
SELECT nextval('ring'), setval('ring', 32767)
SELECT nextval('ring')
ALTER SEQUENCE ring AS integer
SELECT currval('ring'), nextval('ring')
ALTER SEQUENCE ring RESTART INCREMENT -1 CYCLE MAXVALUE 4
SELECT nextval('ring') FROM generate_series(1, 4)
CREATE SEQUENCE down INCREMENT -2
ALTER SEQUENCE down START -10
SELECT nextval('down'), nextval('down')
ALTER SEQUENCE down RESTART
ALTER SEQUENCE down RESTART 1
SELECT nextval('down')
CREATE SEQUENCE edge MINVALUE -9223372036854775808 RESTART -9223372036854775808
SELECT nextval('edge'), setval('edge', 9223372036854775807, false), nextval('edge')
SELECT nextval('edge')
DROP SEQUENCE edge, ring
SELECT lastval()
DROP SEQUENCE edge
DROP SEQUENCE IF EXISTS edge
ALTER SEQUENCE IF EXISTS edge RESTART
DROP TABLE down
INSERT INTO down VALUES (1)
DISCARD SEQUENCES
SELECT currval('down')
-- Calls for each row
CREATE SEQUENCE n
CREATE TABLE t (k int PRIMARY KEY, v bigint, w text)
INSERT INTO t VALUES (nextval('n'), currval('n'), 'c'), (nextval('n'), nextval('n') * 2, 'a')
INSERT INTO t VALUES (coalesce(9, nextval('n')), coalesce(NULL, nextval('n')), 'b' || nextval('n')) RETURNING *
INSERT INTO t SELECT nextval('n') + 10, currval('n'), w FROM t ORDER BY w DESC LIMIT 2
SELECT *, nextval('n') FROM t ORDER BY k
SELECT w, count(*) + nextval('n') FROM t GROUP BY w ORDER BY w
SELECT nextval('n') FROM t WHERE k < 0
SELECT nextval('n') FROM t ORDER BY 1 DESC
SELECT count(DISTINCT x), sum(x) FROM (SELECT nextval('n') AS x FROM t) q
SELECT sum(CASE WHEN k = 9 THEN nextval('n') END) FROM t
SELECT sum(length(lpad(nextval('n')::text, 6, '0'))), sum(nextval('n') % 1) FROM t
SELECT nullif(nextval('n'), 0), greatest(nextval('n'), 1), to_char(nextval('n'), 'FM0000'), concat('x', nextval('n'))
WITH one AS (SELECT nextval('n') AS x) SELECT a.x, b.x FROM one a, one b
SELECT a.k, nextval('n') FROM t a JOIN t b USING (k) ORDER BY a.k
VALUES (nextval('n')), (nextval('n'))
UPDATE t SET v = nextval('n')
UPDATE t SET k = nextval('n') WHERE k = 9 RETURNING k
SELECT w FROM t WHERE k = currval('n')
DELETE FROM t WHERE k = currval('n') RETURNING w
CREATE TABLE loose AS SELECT nextval('n') AS a, k FROM t ORDER BY k
UPDATE loose SET a = nextval('n')
SELECT a FROM loose ORDER BY a
SELECT nextval('t')
DROP SEQUENCE t
-- Defaults
CREATE SEQUENCE shared START 100
CREATE TABLE a (id int PRIMARY KEY DEFAULT nextval('shared'), x int)
CREATE TABLE b (id bigint DEFAULT nextval('shared'::regclass), x int)
CREATE TABLE c (code text PRIMARY KEY DEFAULT 'INV-' || lpad(nextval('shared')::text, 5, '0'), x int)
CREATE TABLE d (id int DEFAULT nextval('nothing'))
INSERT INTO a (x) VALUES (1), (2)
SELECT currval('shared'), lastval()
INSERT INTO b VALUES (DEFAULT, 1), (NULL, 2), (7, 3), (DEFAULT, 4)
INSERT INTO c (x) SELECT x FROM a ORDER BY x
INSERT INTO c DEFAULT VALUES RETURNING code
INSERT INTO c (x) VALUES (3) ON CONFLICT (code) DO UPDATE SET x = 0
UPDATE c SET code = DEFAULT WHERE x = 3
UPDATE a SET id = DEFAULT WHERE x = 1
SELECT id::text, x FROM a UNION ALL SELECT id::text, x FROM b UNION ALL SELECT * FROM c ORDER BY 1
ALTER TABLE a ADD y numeric DEFAULT nextval('shared'), ALTER id TYPE bigint
SELECT y FROM a ORDER BY y
ALTER TABLE a DROP y
CREATE VIEW fresh AS SELECT nextval('shared') AS n
CREATE DOMAIN ticket AS int DEFAULT nextval('shared')
CREATE TABLE d (id ticket NOT NULL)
CREATE SCHEMA other
ALTER TABLE shared RENAME TO "It's"
ALTER SEQUENCE "It's" SET SCHEMA other
ALTER SCHEMA other RENAME TO another
ALTER SEQUENCE another."It's" OWNER TO CURRENT_USER
ALTER SEQUENCE another."It's" INCREMENT 10
SELECT n FROM fresh
INSERT INTO a DEFAULT VALUES RETURNING id
INSERT INTO c DEFAULT VALUES RETURNING code
INSERT INTO d DEFAULT VALUES RETURNING id
ALTER SEQUENCE another."It's" OWNED BY a.id
DROP TABLE d
DROP DOMAIN ticket
DROP SEQUENCE another."It's"
DROP SCHEMA another CASCADE
SELECT n FROM fresh
INSERT INTO a DEFAULT VALUES
INSERT INTO b DEFAULT VALUES RETURNING id
-- Serial and identity columns
CREATE TABLE posts (id serial PRIMARY KEY, x int)
SELECT last_value, is_called FROM posts_id_seq
SELECT setval(pg_get_serial_sequence('posts', 'id'), coalesce(max(id), 1), max(id) IS NOT NULL) FROM posts
INSERT INTO posts (x) VALUES (1), (2)
SELECT currval(pg_get_serial_sequence('posts', 'id')), nextval('posts_id_seq')
SELECT setval('posts_id_seq', (SELECT max(id) + 10 FROM posts), false)
ALTER TABLE posts RENAME TO articles
CREATE TABLE posts (id serial)
SELECT pg_get_serial_sequence('articles', 'id'), pg_get_serial_sequence('posts', 'id'), pg_get_serial_sequence('posts', 'x')
SELECT pg_get_serial_sequence('articles', 'id'), pg_get_serial_sequence('posts', 'id')
ALTER TABLE posts_id_seq RENAME TO posts
ALTER TABLE posts_id_seq RENAME TO articles_id_seq
CREATE TABLE successor (id int NOT NULL DEFAULT nextval('articles_id_seq'), x int)
INSERT INTO successor DEFAULT VALUES RETURNING id
DROP TABLE articles
DROP SEQUENCE articles_id_seq
ALTER SEQUENCE articles_id_seq OWNED BY successor.id
INSERT INTO articles DEFAULT VALUES RETURNING id
DROP TABLE articles
INSERT INTO successor DEFAULT VALUES RETURNING id
TRUNCATE successor RESTART IDENTITY
CREATE SCHEMA moved
ALTER SEQUENCE articles_id_seq SET SCHEMA moved
ALTER TABLE successor SET SCHEMA moved
INSERT INTO moved.successor DEFAULT VALUES RETURNING id
ALTER TABLE b ALTER id SET DEFAULT nextval('moved.articles_id_seq')
ALTER TABLE moved.successor DROP id
ALTER TABLE moved.successor DROP id CASCADE
SELECT nextval('moved.articles_id_seq')
INSERT INTO b DEFAULT VALUES RETURNING id
ALTER TABLE posts ALTER id DROP DEFAULT
SELECT nextval('posts_id_seq1')
ALTER SEQUENCE posts_id_seq1 OWNED BY NONE
DROP TABLE posts
DROP SEQUENCE posts_id_seq1
CREATE TABLE e (id serial, f serial, g serial)
ALTER TABLE e ALTER f DROP NOT NULL, ALTER g TYPE text
INSERT INTO e (f) VALUES (NULL) RETURNING *
DROP SEQUENCE e_id_seq CASCADE
INSERT INTO e DEFAULT VALUES
CREATE TABLE i (id int GENERATED ALWAYS AS IDENTITY (SEQUENCE NAME public.own START 4 MAXVALUE 5), x int)
INSERT INTO i (x) VALUES (1), (2)
INSERT INTO i (x) VALUES (3)
ALTER TABLE i ALTER id SET CYCLE
UPDATE i SET id = DEFAULT WHERE x = 1 RETURNING id
ALTER TABLE i ALTER id SET NO MAXVALUE SET INCREMENT 2 SET START 50 RESTART
ALTER TABLE i ALTER id TYPE bigint
ALTER SEQUENCE IF EXISTS own AS bigint
SELECT last_value, is_called FROM own
CREATE SEQUENCE t_pkey
ALTER SEQUENCE own RESTART 80
INSERT INTO i (x) VALUES (3) RETURNING id
ALTER TABLE i ALTER x TYPE bigint
SELECT currval('own'), lastval()
ALTER SEQUENCE own OWNED BY NONE
DROP SEQUENCE own CASCADE
CREATE TEMP SEQUENCE n START 1000
SELECT nextval('n'), nextval('public.n')
DROP SEQUENCE n
-- Transactions
BEGIN
INSERT INTO i (x) VALUES (4)
SELECT lastval(), nextval('n'), setval('s', 500)
ROLLBACK
SELECT nextval('own'), nextval('n'), nextval('s')
BEGIN READ ONLY
SELECT currval('n')
SELECT nextval('n')
ROLLBACK
BEGIN READ ONLY
SELECT max(setval('n', 1)) FROM i
ROLLBACK
BEGIN
CREATE TABLE j (id int NOT NULL, k serial)
CREATE SEQUENCE j_ids START 7 OWNED BY j.id
ALTER TABLE j ALTER id SET DEFAULT nextval('j_ids')
INSERT INTO j DEFAULT VALUES RETURNING *
SELECT setval('j_k_seq', 20), nextval('j_ids')
COMMIT
BEGIN
ALTER SEQUENCE j_ids RESTART 100
ALTER SEQUENCE j_k_seq RESTART 200
INSERT INTO j DEFAULT VALUES RETURNING *
ALTER SEQUENCE n INCREMENT 1000
SELECT nextval('n')
DROP SEQUENCE s
ROLLBACK
INSERT INTO j DEFAULT VALUES RETURNING *
SELECT nextval('n'), nextval('s')
BEGIN
TRUNCATE j RESTART IDENTITY
ALTER SEQUENCE j_k_seq AS bigint
ALTER SEQUENCE j_ids RENAME TO j_keys
INSERT INTO j DEFAULT VALUES RETURNING *
COMMIT
INSERT INTO j DEFAULT VALUES RETURNING *
DROP TABLE j
SELECT nextval('j_keys')
CREATE SEQUENCE turns
CREATE TABLE pairs (a int DEFAULT nextval('turns'), b int DEFAULT nextval('turns') * 100 + nextval('turns'), c int)
INSERT INTO pairs (c) VALUES (1), (2) RETURNING a, b
INSERT INTO pairs (c) SELECT generate_series(1, 3) RETURNING a, b
INSERT INTO pairs VALUES (DEFAULT, DEFAULT), (DEFAULT, 0) RETURNING a, b
SELECT currval('turns')
