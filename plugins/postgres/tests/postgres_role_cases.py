"""Statements that `test_postgres_roles` compares with PostgreSQL. A line break or `` | `` separates them."""
# ruff: noqa: E501

TABLES = """
CREATE TABLE t (id int PRIMARY KEY, v text UNIQUE, n int DEFAULT 1 CHECK (n > 0), a int[], j jsonb);
INSERT INTO t VALUES (1, 'hidden', 1, '{1}', '{"k": 1}'), (2, 'hidden too', 2, '{2}', '[]');
CREATE INDEX t_n ON t (n); CREATE SEQUENCE q; CREATE TYPE mood AS ENUM ('ok');
CREATE TABLE counted (id serial, x int); CREATE TABLE linked (id int DEFAULT nextval('q'), x int);
CREATE TABLE ident (id int GENERATED ALWAYS AS IDENTITY, x int);
CREATE SCHEMA closed; CREATE TABLE closed.t AS SELECT 'hidden' AS v;
CREATE VIEW shown AS SELECT id FROM t; CREATE VIEW private AS SELECT * FROM t;
CREATE VIEW stacked AS SELECT id FROM private; CREATE VIEW draws AS SELECT nextval('q') > 0 AS x;
CREATE VIEW through AS SELECT length(v) FROM closed.t;
CREATE TYPE closed.kind AS ENUM ('k'); CREATE TABLE typed (k closed.kind);
CREATE TABLE parent (id int PRIMARY KEY); CREATE TABLE child (id int REFERENCES parent);
CREATE TABLE own (id int PRIMARY KEY, v text); INSERT INTO own VALUES (1, 'a');
CREATE VIEW mine AS SELECT * FROM t; CREATE VIEW above AS SELECT * FROM mine;
ALTER TABLE own OWNER TO ann; ALTER VIEW mine OWNER TO ann; GRANT CREATE ON SCHEMA public TO ann;
GRANT ALL ON shown, stacked, draws, through, above, counted, linked, ident, typed, parent, closed.t TO ann
"""

GRANTS = {
    "nothing": "",
    "select": "GRANT SELECT ON t, q, counted_id_seq TO ann",
    "writes": "GRANT INSERT, UPDATE, DELETE ON t TO ann; GRANT USAGE ON q, counted_id_seq TO ann",
    "insert": "GRANT SELECT, INSERT ON t TO PUBLIC; GRANT UPDATE ON ALL SEQUENCES IN SCHEMA public TO ann",
    "others": "GRANT TRUNCATE, REFERENCES ON t TO ann; GRANT USAGE ON SCHEMA closed TO ann",
    "all": "GRANT ALL ON ALL TABLES IN SCHEMA public TO ann",
    "owner": "ALTER TABLE t OWNER TO ann; ALTER TABLE q OWNER TO ann; ALTER TYPE mood OWNER TO ann",
}

MATRIX = """
TABLE t | SELECT count(*) FROM t | SELECT v FROM t WHERE id = 1 | SELECT v FROM t WHERE id = 2 | SELECT 1 FROM t LIMIT 0
SELECT * FROM own JOIN t USING (id) | SELECT (SELECT max(v) FROM t) | SELECT v FROM own UNION SELECT v FROM t
SELECT * FROM own WHERE EXISTS (SELECT FROM t WHERE t.id = own.id) | SELECT 'hidden' IN (SELECT v FROM t)
SELECT ARRAY(SELECT v FROM t ORDER BY 1) | SELECT 1 < ALL (SELECT n FROM t) | VALUES ((SELECT max(v) FROM t))
SELECT x.* FROM own, LATERAL (SELECT t.v FROM t WHERE t.id = own.id) x | SELECT to_jsonb(t) FROM t
SELECT * FROM own ORDER BY (SELECT max(v) FROM t) | SELECT * FROM unnest((SELECT a FROM t WHERE id = 1))
SELECT v FROM t TABLESAMPLE BERNOULLI (100) | SELECT v FROM pg_namespace, t WHERE nspname = 'public'
SELECT format_type(23, (SELECT -min(n) FROM t)) | SELECT set_config('a.b', (SELECT max(v) FROM t), true)
WITH x AS (TABLE t) TABLE x | WITH t AS (TABLE t) TABLE t | WITH t AS (TABLE own) TABLE public.t
WITH t AS (TABLE own) TABLE t | WITH x AS (TABLE t), t AS (TABLE own) TABLE x | WITH "T" AS (TABLE own) TABLE t
WITH RECURSIVE x AS (TABLE t), t AS (TABLE own) TABLE x | WITH t AS (TABLE own) TABLE mine
WITH t AS (TABLE own) SELECT (SELECT max(v) FROM t) FROM own WHERE id IN (SELECT id FROM t)
WITH t AS (TABLE own) SELECT * FROM own WHERE v IN (SELECT v FROM t) FOR UPDATE
WITH t AS (TABLE own) SELECT * FROM t FOR UPDATE | WITH t AS (TABLE own) SELECT * FROM t JOIN own USING (id)
WITH t AS (SELECT id, max(v) AS v FROM own GROUP BY 1) SELECT t.v FROM own JOIN t USING (id) FOR UPDATE OF own
WITH t AS (TABLE own) UPDATE own SET v = (SELECT max(v) FROM t) RETURNING v
WITH t AS (TABLE own) UPDATE own SET v = t.v FROM t WHERE t.id = own.id RETURNING own.v
WITH t AS (TABLE own) DELETE FROM own WHERE v IN (SELECT v FROM t) RETURNING v
WITH t AS (TABLE own) INSERT INTO own VALUES (7, (SELECT max(v) FROM t)) RETURNING v
WITH t AS (TABLE own) INSERT INTO own SELECT id + 5, v FROM t RETURNING v
WITH t AS (TABLE own) INSERT INTO own VALUES (1) ON CONFLICT (id) DO UPDATE SET v = (SELECT max(v) FROM t) RETURNING v
TABLE closed.t | TABLE "closed.t" | TABLE "crescando$roles$" | TABLE "crescando$sequence$q"
WITH "closed.t" AS (TABLE own) TABLE "closed.t" | COPY "closed.t" TO STDOUT | DROP VIEW "crescando$roles$"
SELECT id FROM t FOR UPDATE | SELECT t.id FROM own JOIN t USING (id) FOR SHARE OF own
TABLE shown | TABLE private | TABLE stacked | TABLE through | TABLE mine | TABLE above | TABLE draws
SELECT v FROM shown | SELECT v FROM shown, own | SELECT v FROM shown NATURAL JOIN own | SELECT to_jsonb(t) FROM shown t
SELECT (SELECT t.v FROM shown LIMIT 1) FROM own t | SELECT id AS v FROM shown GROUP BY v ORDER BY v
SELECT * FROM shown FOR UPDATE | UPDATE own SET v = v || 'x' FROM shown WHERE own.id = shown.id RETURNING *
CREATE VIEW w AS SELECT id FROM t FOR UPDATE; TABLE w
CREATE TABLE "T" AS TABLE own; CREATE VIEW w AS SELECT v FROM "T"; TABLE w
CREATE VIEW w AS WITH "T" AS (TABLE own) SELECT v FROM t; TABLE w
CREATE VIEW w AS WITH "closed.t" AS (TABLE own) SELECT v FROM "closed.t"; TABLE w
CREATE VIEW w AS SELECT v FROM own UNION SELECT v FROM own ORDER BY 1 LIMIT (SELECT count(*) FROM t); TABLE w
SELECT k::text FROM typed WHERE k = 'k' | INSERT INTO typed VALUES ('k') | SELECT 'k'::closed.kind::text
CREATE VIEW w AS SELECT count(*) FROM t; TABLE w | CREATE TEMP VIEW w AS TABLE private; TABLE w
CREATE VIEW w AS SELECT (SELECT max(v) FROM t); TABLE w | CREATE VIEW w AS TABLE closed.t | CREATE VIEW w AS TABLE t
CREATE VIEW w AS SELECT 1 FROM own WHERE EXISTS (SELECT FROM t); TABLE w
CREATE VIEW w AS WITH t AS (TABLE own) SELECT v FROM public.t; TABLE w
CREATE VIEW w AS WITH t AS (TABLE own) SELECT v FROM t; TABLE w
CREATE VIEW w AS SELECT last_value > 0 AS x FROM q; TABLE w | CREATE TEMP TABLE t AS TABLE own; TABLE mine
CREATE OR REPLACE VIEW shown AS SELECT id, v FROM t | ALTER VIEW mine OWNER TO crescando
CREATE TABLE c AS TABLE t; TABLE c | SELECT v INTO TEMP c FROM mine | CREATE TABLE c (LIKE t)
CREATE TABLE c (v text REFERENCES t (v)) | ALTER TABLE own ADD FOREIGN KEY (id) REFERENCES t
ALTER TABLE own ADD r int REFERENCES t | CREATE TABLE c (id int PRIMARY KEY, up int REFERENCES c)
ALTER TABLE own ADD x text DEFAULT (SELECT max(v) FROM t) | ALTER TABLE own ADD CHECK (v < (SELECT max(v) FROM t))
ALTER TABLE own ALTER v TYPE text USING (SELECT max(v) FROM t)
DO 'BEGIN CREATE TABLE c AS TABLE t; EXCEPTION WHEN duplicate_table THEN NULL; END'
EXPLAIN TABLE t | EXPLAIN DELETE FROM t | DECLARE c CURSOR FOR TABLE t; FETCH ALL c
DEALLOCATE ALL; PREPARE p AS TABLE t; EXECUTE p
COPY t (v) TO STDOUT | COPY (SELECT v FROM mine) TO STDOUT | COPY closed.t TO STDOUT | COPY t (id) FROM STDIN
COPY counted (x) FROM STDIN | COPY counted (id) FROM STDIN | COPY (DELETE FROM t WHERE false RETURNING v) TO STDOUT
INSERT INTO t VALUES (3) | INSERT INTO t VALUES (3) RETURNING 1 | INSERT INTO t VALUES (3) RETURNING *
INSERT INTO t VALUES (1) ON CONFLICT DO NOTHING | INSERT INTO t VALUES (1) ON CONFLICT (id) DO NOTHING
INSERT INTO t VALUES (1) ON CONFLICT ON CONSTRAINT t_pkey DO UPDATE SET n = 5
INSERT INTO t SELECT id + 5 FROM own | INSERT INTO t SELECT id + 5 FROM t | INSERT INTO own SELECT id + 5, v FROM t
UPDATE t SET n = 3 | UPDATE t SET n = n + 1 | UPDATE t SET n = 3 WHERE id = 1 | UPDATE t SET n = 3 RETURNING v
UPDATE t x SET n = 3 RETURNING x.* | UPDATE t SET n = 3 RETURNING to_jsonb(t) | UPDATE t SET a[1] = n
UPDATE t SET n = (SELECT max(id) FROM own) | UPDATE t SET n = (SELECT n FROM own) | UPDATE t SET n = own.id FROM own
UPDATE t SET n = 3 WHERE 1 = ANY (a) | UPDATE t SET n = 3 WHERE EXISTS (SELECT FROM unnest(a) x WHERE x = 1)
UPDATE t SET (n, a) = (SELECT id, a FROM own) | UPDATE t SET n = 0 | UPDATE t SET id = 1 | UPDATE t SET id = NULL
UPDATE own SET v = t.v FROM t WHERE t.id = own.id | UPDATE own SET v = (SELECT max(v) FROM t)
DELETE FROM t | DELETE FROM t WHERE j ? 'k' | DELETE FROM t RETURNING * | DELETE FROM own USING t | TRUNCATE t
TRUNCATE parent CASCADE
UPDATE t SET n = (SELECT n FROM (SELECT 2 AS n) s) | UPDATE t SET n = (SELECT max(n) FROM own o (n))
WITH x AS (SELECT 2 AS n) UPDATE t SET n = (SELECT n FROM x) | UPDATE t SET n = 3 FROM own JOIN own o USING (id)
UPDATE t SET n = 3 WHERE EXISTS (SELECT FROM own, LATERAL (SELECT t.id) s WHERE s.id = own.id)
INSERT INTO own VALUES (5, ARRAY(SELECT v FROM t ORDER BY 1))
UPDATE own SET v = 'x' FROM (SELECT id FROM t FOR UPDATE) s WHERE s.id = own.id
SELECT * FROM (SELECT id FROM t) s FOR UPDATE | SELECT * FROM own, (SELECT id FROM t) s FOR UPDATE OF own
UPDATE ident SET id = DEFAULT | INSERT INTO counted VALUES (1, 1); UPDATE counted SET id = DEFAULT
SELECT nextval('q') > 0 | SELECT nextval(lower('Q')) > 0 | SELECT setval('q', 5) | SELECT last_value > 0 FROM q
SELECT setval(pg_get_serial_sequence('counted', 'id'), 5) | SELECT sequence_last_value('q')
INSERT INTO own VALUES (nextval(lower('Q')) + 9) | SELECT pg_sequence_last_value('ident_id_seq')
INSERT INTO counted (x) VALUES (1) | INSERT INTO counted VALUES (1, 1) | INSERT INTO counted VALUES (DEFAULT, 1)
INSERT INTO linked DEFAULT VALUES | INSERT INTO ident (x) VALUES (1) | ALTER TABLE own ADD x int DEFAULT nextval('q')
LOCK t | LOCK t IN ACCESS SHARE MODE | LOCK t IN ROW EXCLUSIVE MODE | LOCK mine | LOCK shown
ALTER TABLE t ADD x int | ALTER TABLE t RENAME TO u | ALTER TABLE t OWNER TO ann | DROP TABLE t CASCADE
CREATE INDEX ON t (v) | DROP INDEX t_n | ALTER INDEX t_pkey RENAME TO x | COMMENT ON COLUMN t.v IS 'x'
ALTER SEQUENCE q RESTART | DROP SEQUENCE q CASCADE | CREATE SEQUENCE r OWNED BY t.id | DROP VIEW shown
ALTER TABLE counted_id_seq RENAME TO x | ALTER TYPE mood ADD VALUE 'x' | DROP TYPE mood | ANALYZE own
ALTER TYPE mood SET SCHEMA closed | ALTER TABLE own SET SCHEMA closed | CREATE TABLE closed.c (x int)
CREATE SCHEMA s | DROP SCHEMA closed CASCADE | ALTER SCHEMA closed OWNER TO ann | COMMENT ON SCHEMA public IS 'x'
GRANT SELECT ON t TO ann; TABLE t | GRANT pg_read_all_data TO ann | SET ROLE crescando | ALTER ROLE ann SUPERUSER
SELECT set_config('role', 'crescando', false) | SET SESSION AUTHORIZATION crescando | CREATE ROLE x
ALTER DEFAULT PRIVILEGES FOR ROLE crescando GRANT SELECT ON TABLES TO ann | REASSIGN OWNED BY crescando TO ann
SELECT has_table_privilege('t', 'select'), has_sequence_privilege('q', 'usage, update')
SELECT has_schema_privilege('closed', 'usage'), has_column_privilege('ann', 't', 'v', 'update')
SELECT table_schema, table_name FROM information_schema.tables WHERE table_schema IN ('public', 'closed')
SELECT column_name FROM information_schema.columns WHERE table_name = 't'
SELECT sequence_name FROM information_schema.sequences
SELECT schema_name FROM information_schema.schemata WHERE schema_name !~ '^pg_'
SELECT table_name, view_definition IS NULL FROM information_schema.views WHERE table_schema = 'public'
SELECT grantor, grantee, privilege_type, is_grantable FROM information_schema.table_privileges WHERE table_name = 't'
SELECT grantee, privilege_type FROM information_schema.role_table_grants WHERE table_name = 't'
MERGE INTO t USING own ON true WHEN MATCHED THEN DELETE | MERGE INTO t USING own ON t.id = own.id WHEN MATCHED THEN UPDATE SET n = 5
MERGE INTO t USING own ON false WHEN NOT MATCHED THEN INSERT (id) VALUES (7) | MERGE INTO t USING own ON true WHEN MATCHED THEN UPDATE SET n = n + 1
MERGE INTO t USING own ON false WHEN MATCHED THEN DELETE WHEN NOT MATCHED THEN INSERT (id) VALUES (7)
MERGE INTO own USING t ON false WHEN MATCHED THEN DELETE | MERGE INTO t USING own ON true WHEN MATCHED THEN DO NOTHING
MERGE INTO own USING parent ON true WHEN MATCHED THEN UPDATE SET v = (SELECT max(v) FROM t)
MERGE INTO counted USING own ON false WHEN NOT MATCHED THEN INSERT (x) VALUES (1)
"""
"""Each runs as ``ann`` after each of `GRANTS`, and is rolled back."""

_STATE = r"""
crescando: \dp app.* | \ddp | \dn+ app | \dtvs app.* | \du (app|dash|readers|viewer)
"""

STORY = rf"""
crescando: CREATE USER app PASSWORD 'app' | CREATE ROLE readers | CREATE USER dash PASSWORD 'dash' IN ROLE readers
crescando: CREATE ROLE app | CREATE ROLE pg_x | CREATE ROLE x LOGIN NOLOGIN | GRANT dash TO readers | DROP ROLE x
crescando: DROP ROLE IF EXISTS x | DROP ROLE crescando | GRANT SELECT ON missing TO app | GRANT x TO app
crescando: CREATE SCHEMA app AUTHORIZATION app | GRANT SELECT ON SCHEMA app TO dash | GRANT USAGE ON SCHEMA app TO x
crescando: GRANT USAGE ON SCHEMA app TO readers | GRANT EXECUTE ON ALL FUNCTIONS IN SCHEMA app TO readers
crescando: ALTER DEFAULT PRIVILEGES FOR ROLE app IN SCHEMA app GRANT SELECT ON TABLES TO readers
crescando: ALTER ROLE dash SET search_path = app | ALTER ROLE dash SET statement_timeout = '1min'
app: ALTER DEFAULT PRIVILEGES GRANT USAGE ON SEQUENCES TO dash | CREATE TABLE public.x (id int)
app: CREATE TYPE state AS ENUM ('new') | CREATE TABLE a (id serial PRIMARY KEY, n int, s state)
app: BEGIN | CREATE TABLE b (id int REFERENCES a) | INSERT INTO a (n) VALUES (1) | CREATE VIEW v AS TABLE b | COMMIT
dash: TABLE a | TABLE v | DELETE FROM a | SELECT nextval('a_id_seq') | SHOW statement_timeout
app: ALTER TABLE a ALTER n TYPE text | ALTER TABLE a RENAME id TO key | ALTER TABLE a RENAME TO c
app: ALTER TABLE b ADD k serial | TRUNCATE b | CREATE OR REPLACE VIEW v AS TABLE b | CREATE SEQUENCE s
app: ALTER TYPE state ADD VALUE 'old' | ALTER TYPE state RENAME TO phase | COMMENT ON TYPE phase IS 'x'
app: BEGIN | ALTER SEQUENCE s RESTART 7 | ALTER TABLE c ALTER key DROP DEFAULT | COMMIT
app: GRANT ALL ON b_k_seq TO PUBLIC | ALTER TABLE b DROP k CASCADE, ADD k serial | CREATE VIEW v AS TABLE b
app: ALTER TABLE b ALTER k TYPE bigint | ALTER SEQUENCE b_k_seq RENAME TO k_seq | ALTER VIEW v RENAME k TO m
{_STATE}
dash: TABLE c | PREPARE p AS TABLE c | EXECUTE p | CREATE TEMP TABLE x AS TABLE c | TABLE x | DISCARD TEMP
app: BEGIN | REVOKE ALL ON c FROM readers | SAVEPOINT s | GRANT DELETE ON c TO dash | ROLLBACK TO s
dash: EXECUTE p
app: COMMIT
dash: EXECUTE p | DELETE FROM c | BEGIN ISOLATION LEVEL REPEATABLE READ | TABLE b
app: REVOKE SELECT ON v FROM readers | REVOKE SELECT ON c FROM app | TABLE c | GRANT ALL ON c TO CURRENT_USER
dash: TABLE v | ROLLBACK
crescando: BEGIN | CREATE ROLE x | GRANT SELECT ON app.c TO x | SET ROLE x | TABLE app.c | ROLLBACK | DROP ROLE x
crescando: ALTER ROLE dash NOINHERIT | SELECT pg_has_role('dash', 'readers', x) FROM unnest('{{usage,member}}'::text[]) x
dash: TABLE app.b | SET ROLE readers | RESET ALL | SELECT current_user, session_user | TABLE app.b | DISCARD ALL
dash: TABLE app.b | SET ROLE app | SET ROLE x | ALTER ROLE app PASSWORD 'x' | ALTER ROLE dash PASSWORD 'dash'
crescando: ALTER ROLE dash INHERIT | GRANT pg_read_all_data TO dash | ALTER ROLE readers RENAME TO viewer
dash: TABLE c | DELETE FROM c | CREATE DATABASE d
crescando: ALTER ROLE app CREATEDB | CREATE DATABASE d OWNER dash
app: CREATE DATABASE e TEMPLATE d | DROP DATABASE d | ALTER DATABASE d SET a.b = 1 | ALTER DATABASE d OWNER TO app
crescando: ALTER DATABASE d OWNER TO app | REVOKE CONNECT ON DATABASE d FROM PUBLIC
app: CREATE DATABASE e TEMPLATE d | SELECT datdba::regrole::text, datacl::text FROM pg_database WHERE datname IN ('d', 'e')
app: SELECT has_database_privilege('dash', 'd', 'connect') | DROP DATABASE d | DROP DATABASE e
app: SELECT x.grantee::regrole::text, privilege_type FROM pg_class, aclexplode(relacl) x WHERE relname = 'b'
crescando: ALTER TABLE app.c ADD z int, OWNER TO dash | ALTER SEQUENCE app.k_seq OWNER TO dash
{_STATE}
crescando: pg_dump | DROP ROLE viewer | DROP OWNED BY viewer | DROP ROLE viewer | DROP ROLE app
crescando: REASSIGN OWNED BY app, dash TO crescando | DROP OWNED BY app | DROP OWNED BY dash | DROP ROLE app, dash
{_STATE}
dash: TABLE app.c
"""
"""An application that runs its own migrations, and a dashboard. Each line begins with its login."""
