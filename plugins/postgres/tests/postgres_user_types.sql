CREATE TYPE mood AS ENUM ('sad', 'ok', 'happy', 'it''s')
CREATE TYPE mood AS ENUM ('x')
CREATE TYPE twice AS ENUM ('x', 'x')
CREATE TYPE void_of_labels AS ENUM ()
SELECT enum_first(NULL::void_of_labels)
CREATE TYPE "Color" AS ENUM ('red', 'ok')
CREATE TABLE mood (a int)
SELECT * FROM mood
SELECT 1::missing
CREATE TABLE p (m mood PRIMARY KEY)
CREATE TYPE p AS ENUM ('x')
INSERT INTO p VALUES ('sad'), ('ok'), ('happy')
CREATE TABLE t (id int PRIMARY KEY, m public.mood DEFAULT 'ok' REFERENCES p CHECK (m <> 'it''s' AND m <= 'happy'), s text DEFAULT 'ok', c "Color")
CREATE TABLE mismatched (s text REFERENCES p)
ALTER TABLE t ALTER m TYPE text, DROP CONSTRAINT t_m_check
ALTER TABLE p RENAME TO mood
PREPARE q(mood) AS SELECT * FROM p WHERE m = $1
EXECUTE q('ok')
EXECUTE q('no')
CREATE INDEX ON t (id) WHERE m = 'ok'
INSERT INTO t VALUES (1, 'happy', 'sad', 'ok'), (2, 'sad', 'no', 'red'), (3, NULL, NULL, NULL)
INSERT INTO t (id) VALUES (4)
INSERT INTO t VALUES (5, 'no')
UPDATE t SET m = s
UPDATE t SET m = c
UPDATE t SET m = s::mood
SELECT m = c FROM t
SELECT m = s FROM t
SELECT m::"Color" FROM t
CREATE VIEW v AS SELECT id, m, m = 'ok' AS is_ok, s = 'ok' AS is_string, m > 'sad' AS is_more, enum_last(m) FROM t
CREATE TABLE copied AS SELECT id, m FROM t
ALTER TYPE mood ADD VALUE 'meh' BEFORE 'ok'
ALTER TYPE mood ADD VALUE 'glad' AFTER 'ok'
ALTER TYPE mood ADD VALUE 'zen'
ALTER TYPE mood ADD VALUE 'zen'
ALTER TYPE mood ADD VALUE IF NOT EXISTS 'zen'
ALTER TYPE mood ADD VALUE 'a' AFTER 'b'
ALTER TYPE mood ADD VALUE '0123456789012345678901234567890123456789012345678901234567890123'
INSERT INTO p VALUES ('meh'), ('zen'), ('glad')
INSERT INTO t VALUES (5, 'meh')
INSERT INTO t VALUES (6, 'zen')
SELECT * FROM v ORDER BY m, id
ALTER TYPE mood RENAME VALUE 'ok' TO 'sad'
ALTER TYPE mood RENAME VALUE 'no' TO 'sad'
ALTER TYPE mood RENAME VALUE 'ok' TO 'fine'
ALTER TYPE mood RENAME TO feeling
ALTER TYPE feeling OWNER TO current_user
INSERT INTO t (id) VALUES (7)
SELECT * FROM v ORDER BY m, id
SELECT * FROM p ORDER BY m
SELECT * FROM copied ORDER BY m
DELETE FROM p WHERE m = 'fine'
CREATE TYPE mood AS ENUM ('happy', 'fine', 'sad')
ALTER TABLE copied ALTER m TYPE mood
ALTER TABLE copied ALTER m TYPE mood USING m::text::mood
SELECT * FROM copied ORDER BY m
ALTER TABLE copied ALTER m TYPE varchar(9), ADD n mood NOT NULL DEFAULT 'sad'
SELECT * FROM copied ORDER BY m
ALTER TABLE copied ALTER m TYPE "Color" USING m::"Color"
ALTER TABLE copied ALTER n TYPE feeling USING n::text::feeling
ALTER TABLE copied ALTER n TYPE text
INSERT INTO copied VALUES (9) RETURNING *
CREATE DOMAIN year AS integer CONSTRAINT year_check CHECK (VALUE >= 1901 AND VALUE <= 2155)
CREATE DOMAIN code varchar(4) DEFAULT 'none' NOT NULL CHECK (VALUE <> '') CHECK (VALUE ~ '^[a-z]*$')
CREATE DOMAIN good AS feeling DEFAULT 'fine' CHECK (VALUE >= 'fine')
CREATE DOMAIN wrong AS int NULL NOT NULL
CREATE DOMAIN wrong AS int CHECK (x > 0)
CREATE DOMAIN wrong AS int DEFAULT 'x'
CREATE TABLE d (id int PRIMARY KEY, y year, c code, e code DEFAULT 'own' NOT NULL, g good, h good DEFAULT NULL)
INSERT INTO d VALUES (1, 2000), (2, NULL) RETURNING *
INSERT INTO d VALUES (3, 1)
INSERT INTO d VALUES (3, 2000, NULL)
INSERT INTO d VALUES (3, 2000, 'longer')
INSERT INTO d VALUES (3, 2000, 'A')
UPDATE d SET y = y + 1000
UPDATE d SET g = 'sad'
SELECT 2000::year, 'longer'::code, NULL::year, 'zen'::good
SELECT 1::year
SELECT NULL::code
SELECT id::year FROM d
ALTER DOMAIN year SET NOT NULL
ALTER DOMAIN year ADD CHECK (VALUE > 2000)
ALTER DOMAIN year ADD CONSTRAINT recent CHECK (VALUE > 2000) NOT VALID
INSERT INTO d VALUES (3, 2000)
ALTER DOMAIN year VALIDATE CONSTRAINT recent
ALTER DOMAIN year RENAME CONSTRAINT recent TO year_check
ALTER DOMAIN year RENAME CONSTRAINT recent TO late
ALTER DOMAIN year DROP CONSTRAINT recent
ALTER DOMAIN year DROP CONSTRAINT IF EXISTS late
ALTER DOMAIN year SET DEFAULT 1999
ALTER DOMAIN code DROP NOT NULL
ALTER DOMAIN code DROP DEFAULT
ALTER TYPE feeling RENAME VALUE 'fine' TO 'well'
INSERT INTO d VALUES (3) RETURNING *
UPDATE d SET e = NULL
ALTER TABLE d RENAME y TO made
ALTER TABLE d ADD sold year
ALTER TABLE d ALTER id TYPE year
UPDATE d SET made = 1
ALTER TABLE d ALTER made TYPE bigint
UPDATE d SET made = 1
ALTER DOMAIN year RENAME TO annum
SELECT * FROM d ORDER BY id
DROP DOMAIN feeling
ALTER TYPE annum ADD VALUE 'a'
DROP DOMAIN annum
DROP DOMAIN annum, code CASCADE
DROP TYPE feeling
DROP TABLE p CASCADE
DROP TYPE IF EXISTS missing, feeling, mood CASCADE
DROP TYPE feeling
SELECT * FROM d ORDER BY id
SELECT * FROM t ORDER BY id
SELECT * FROM v
SELECT NULL::good
INSERT INTO copied VALUES (10)
CREATE TYPE size AS ENUM ('s', 'm', 'x l')
CREATE DOMAIN sizes AS size[] CHECK (cardinality(VALUE) < 3)
CREATE TABLE a (id int PRIMARY KEY, s size[] DEFAULT '{m,"x l"}', r sizes DEFAULT ARRAY['m']::size[])
CREATE VIEW w AS SELECT id, s, s @> '{m}' AS has_m, s[1] = ANY ('{m}') AS is_m, enum_range(NULL::size) FROM a
INSERT INTO a VALUES (1, '{s,NULL,m}'), (2, '{}'), (3, NULL), (4, DEFAULT)
INSERT INTO a VALUES (5, '{no}')
UPDATE a SET r = s
ALTER TYPE size RENAME VALUE 'm' TO 'mid, "m"'
ALTER TYPE size ADD VALUE 'xs' BEFORE 's'
INSERT INTO a VALUES (5) RETURNING *
SELECT * FROM w ORDER BY s, id
CREATE TABLE n (id int PRIMARY KEY, a numeric DEFAULT 1.50, b numeric(30,4) DEFAULT 12345678901234567890.12345, c int[] DEFAULT '{1,2}', d varchar(2)[] DEFAULT ARRAY[]::varchar[], e time(1) DEFAULT '1:02:03.45', f interval DEFAULT '1 mon 36 hours', g inet DEFAULT '::1', h jsonb DEFAULT '{"b":1, "a":2}', i numeric(4,1)[] DEFAULT '{1.25}', j timestamp(0) DEFAULT '2024-01-01 1:02:03.5', k numeric DEFAULT 0)
INSERT INTO n VALUES (1) RETURNING *
INSERT INTO n VALUES (2, 1e30, -1, ARRAY[1.5], '{ab}', '0:00:00.99', '-1 day', '10.0.0.1/8', '[]', ARRAY[2], '2024-01-01', 0.000) RETURNING *
INSERT INTO n (id, d) VALUES (3, '{abc}')
UPDATE n SET a = DEFAULT, b = DEFAULT, c = DEFAULT, e = DEFAULT, f = DEFAULT, g = DEFAULT, i = DEFAULT WHERE id = 1 RETURNING *
CREATE TABLE m AS SELECT *, b / 3 AS third, id * 1.5 AS more, ARRAY[h] AS documents FROM n
INSERT INTO m (id, more) VALUES (3, 1.2345)
SELECT * FROM m ORDER BY id
ALTER TABLE n ALTER a TYPE numeric(38,1), ALTER b TYPE numeric, ALTER c TYPE numeric[], ALTER d TYPE text[], ALTER e TYPE time(0), ALTER k TYPE int
INSERT INTO n VALUES (3)
SELECT * FROM n ORDER BY id
ALTER TABLE n ALTER a TYPE numeric(5,1)
ALTER TABLE n ALTER c TYPE text, ALTER e TYPE interval, ALTER f TYPE text, ALTER g TYPE text, ALTER h TYPE json, ALTER i TYPE numeric[], ALTER j TYPE timestamp, ALTER id TYPE numeric, ADD l interval[] NOT NULL DEFAULT '{1 day}'
INSERT INTO n VALUES (4)
SELECT * FROM n ORDER BY id
SELECT attname, format_type(atttypid, atttypmod) FROM pg_attribute WHERE attrelid = 'm'::regclass AND attnum > 0 ORDER BY attnum
