CREATE TYPE mood AS ENUM ('low', 'high');
CREATE TABLE cars (id int PRIMARY KEY, name text, rate numeric(6, 2), state mood);
INSERT INTO cars VALUES (1, 'Ant', 0.15, 'low'), (2, 'bee', NULL, 'high'), (3, NULL, 2.5, NULL);
CREATE TABLE drives (id int PRIMARY KEY, car int, km numeric(8, 1), speed float8, began timestamptz);
INSERT INTO drives SELECT n, nullif(n % 5, 0), nullif(n * 37 % 11, 3) * 1.5, n * 7 % 13, timestamptz '2024-03-01Z' + n * interval '7 hours'
    FROM generate_series(1, 24) n;
CREATE TYPE span AS (low int, high int);
CREATE DOMAIN positive AS int CHECK (VALUE > 0);
CREATE SCHEMA tools;

CREATE FUNCTION convert_km(n numeric, unit text) RETURNS numeric LANGUAGE sql STRICT
    AS $$ SELECT CASE $2 WHEN 'km' THEN $1 WHEN 'mi' THEN $1 / 1.60934 END; $$;
CREATE FUNCTION twice(x int) RETURNS int RETURN x + x;
CREATE FUNCTION twice(x text) RETURNS text RETURN x || x;
CREATE FUNCTION twice(x float8) RETURNS float8 BEGIN ATOMIC SELECT 2 * x; END;
CREATE FUNCTION tools.twice(x int) RETURNS bigint RETURN -x;
CREATE FUNCTION scaled(x int, factor int DEFAULT 10, shift int DEFAULT twice(1)) RETURNS int LANGUAGE sql
    AS 'SELECT scaled.x * factor + $3';
CREATE FUNCTION or_zero(x int) RETURNS int STRICT RETURN coalesce(x, 0);
CREATE FUNCTION ignored(x bigint) RETURNS int RETURN 7;
CREATE FUNCTION truncated(x numeric) RETURNS int LANGUAGE sql AS 'SELECT x * 1.5';
CREATE FUNCTION round(float8, int) RETURNS text RETURN 'own ' || round($1::numeric, $2);
CREATE FUNCTION lower(text) RETURNS text RETURN 'hidden';
CREATE FUNCTION "least"(int, int) RETURNS int RETURN -1;
CREATE FUNCTION either(a anyelement, b anyelement) RETURNS anyelement LANGUAGE sql AS 'SELECT coalesce(a, b)';
CREATE FUNCTION has(x int, VARIADIC items int[]) RETURNS bool RETURN x = ANY (items);
CREATE FUNCTION bucket(t timestamptz, unit text, zone text = 'UTC') RETURNS timestamp
    RETURN date_trunc(unit, t AT TIME ZONE zone);
CREATE FUNCTION is_high(m mood) RETURNS bool RETURN m > 'low';
CREATE FUNCTION next_one(x positive) RETURNS positive RETURN x + 1;
CREATE FUNCTION title(c cars) RETURNS text STRICT RETURN coalesce(c.name, '?') || c.id;
CREATE FUNCTION mileage(cars) RETURNS numeric LANGUAGE sql
    AS 'SELECT sum(km) * length(title($1)) FROM drives cars WHERE car = $1.id';
CREATE FUNCTION difference(x float8) RETURNS float8 RETURN x - x;

CREATE FUNCTION name_of(id int) RETURNS text LANGUAGE sql AS 'SELECT name FROM cars WHERE id = name_of.id';
CREATE FUNCTION first_km(car int) RETURNS numeric LANGUAGE sql
    AS 'SELECT km FROM drives WHERE car = $1 ORDER BY id LIMIT 5';
CREATE FUNCTION n_above(low numeric) RETURNS bigint STRICT
    BEGIN ATOMIC SELECT count(*) FROM drives WHERE km > low; END;
CREATE FUNCTION cost(distance numeric, of_car int) RETURNS numeric
    RETURN distance * (SELECT rate FROM cars WHERE id = of_car);
CREATE FUNCTION has_driven(int) RETURNS bool LANGUAGE sql
    AS 'WITH cars AS (SELECT car FROM drives WHERE km > 10) SELECT $1 IN (SELECT car FROM cars)';
CREATE FUNCTION tools.on_path(int) RETURNS bigint LANGUAGE sql SET search_path = tools SET work_mem = '8MB'
    AS 'SELECT twice($1)';
CREATE FUNCTION echo(x float8) RETURNS float8 LANGUAGE sql AS 'SELECT x + (x - x) * id FROM cars WHERE id = 1';

CREATE FUNCTION drives_of(int) RETURNS SETOF drives LANGUAGE sql
    AS 'SELECT * FROM drives WHERE car = $1 ORDER BY id DESC';
CREATE FUNCTION longest(of_car int, n int DEFAULT 2) RETURNS TABLE (id bigint, km text) STRICT
    BEGIN ATOMIC SELECT d.id, d.km FROM drives d WHERE car = of_car ORDER BY d.km DESC, d.id LIMIT n; END;
CREATE FUNCTION up_to(n int) RETURNS SETOF int LANGUAGE sql AS 'SELECT generate_series(1, n)';
CREATE FUNCTION first_of(n int) RETURNS int LANGUAGE sql AS 'SELECT up_to(n) * 2';
CREATE FUNCTION totals(of_car int, OUT n int, OUT numeric) STRICT LANGUAGE sql
    AS 'SELECT count(*), sum(km) FROM drives WHERE car = of_car';
CREATE FUNCTION car_of(int) RETURNS cars LANGUAGE sql AS 'SELECT c FROM cars c WHERE id = $1';
CREATE FUNCTION around(x int) RETURNS span RETURN ROW(x - 1, x + 1)::span;

CREATE VIEW miles AS SELECT id, convert_km(km, 'mi') AS mi, name_of(car) AS name FROM drives;
CREATE VIEW best AS SELECT c.id, l.km FROM cars c, longest(c.id, 1) l;
CREATE VIEW noise AS SELECT difference(random()) AS x FROM drives;

CREATE FUNCTION procedural(int) RETURNS int LANGUAGE plpgsql AS 'BEGIN PERFORM 1; RETURN 1; END';
CREATE FUNCTION definer() RETURNS int SECURITY DEFINER RETURN 1;
CREATE FUNCTION writing() RETURNS int LANGUAGE sql AS 'DELETE FROM cars RETURNING id';
CREATE FUNCTION several() RETURNS int BEGIN ATOMIC SELECT 1; SELECT 2; END;
CREATE FUNCTION zoned() RETURNS text SET timezone = 'Asia/Tokyo' RETURN now()::text;
CREATE FUNCTION indirect() RETURNS int RETURN procedural(1);
CREATE FUNCTION searching(text) RETURNS text RETURN to_tsvector($1)::text;
CREATE FUNCTION endless(n int) RETURNS int LANGUAGE sql AS 'SELECT CASE WHEN n > 0 THEN endless(n - 1) END';
CREATE FUNCTION grow0(int) RETURNS int RETURN $1;
DO $$ BEGIN FOR n IN 1..3 LOOP
    EXECUTE format('CREATE FUNCTION grow%s(int) RETURNS int RETURN 0%s', n, repeat(format(' + grow%s($1)', n - 1), 12));
END LOOP; END $$;
