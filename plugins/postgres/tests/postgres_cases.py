"""Statements whose outcome is compared with PostgreSQL's, one per line or separated by " | "."""

# ruff: noqa: E501

SETUP = r"""
CREATE TABLE Item (ID serial PRIMARY KEY, h int2, i int4, n int8, m numeric(9,2), r float(24), f float(25),
    s text COLLATE "C", v varchar(5), c char(4), b bool, d date, ts timestamp, tz timestamptz, y bytea,
    u uuid, j json, "Mixed" int DEFAULT 1.5, CHECK (i <> '99'));
INSERT INTO item VALUES
    (DEFAULT, 2, 7, 5000000000, 2.50, 0.1, 2.5, 'a_b', 'ab', 'ab', 't', '2024-01-31', '2024-01-31 10:20:30.25+05',
     '2024-01-31 10:20:30.25+05', '\x00ff', 'A0EEBC999C0B4EF8BB6D6BB9BD380A11', '{"a": 1}'),
    (DEFAULT, -3, -7, -1, -3.55, 1.5, 3.5, 'A%', 'ab ', 'c  ', false, '2024-02-29', '2023-12-31 23:59:59',
     '2023-12-31T23:59:59Z', 'a\\b', NULL, NULL);
INSERT INTO item DEFAULT VALUES;
CREATE TABLE part (id int PRIMARY KEY, i int REFERENCES item, w numeric(19,4), at timestamp DEFAULT now(),
    since date DEFAULT CURRENT_TIMESTAMP);
INSERT INTO part (id, i, w) VALUES (1, 1, 1.00005), (2, 1, NULL), (3, NULL, 3);
CREATE VIEW totals AS SELECT i, count(*), max(id) + 1 AS Next FROM part GROUP BY 1;
CREATE VIEW means AS SELECT i, avg(id * 1.15) AS mean FROM part GROUP BY 1
"""

EQUAL_CONSTANTS = r"""
1 | -1 | +1 | 2147483648 | 1.50 | -0.5 | .5 | 1e3 | 1.5e-3 | 'a' | NULL | true | NOT false | 1 AS A | 1 "A"
1 + 1 | 7 / 2 | -7 / 2 | -7 % 3 | 7 / 2.0 | 0.1 + 0.2 | 1.10 * 3 | 2 ^ 3 | -2 ^ 2 | 2 - -1 | 2*-1 | 1 / 0
2147483647 + 1 | 2147483647::int8 + 1 | 32767::int2 + 1::int2 | 9223372036854775807 + 1 | 5 % 0 | 5.5 % 2
300::int8 | 40000::int2 | 2.5::int | 3.5::int | (-2.5)::int | 2.5::float8::int | 3.5::float8::int
'5'::int | ' 5 '::int | '5.5'::int | 'x'::int | '1.555'::numeric(5,2) | 1000::numeric(3) | '1.5'::numeric
1::float(24) | 1::float(25) | 1::float | 0.1::real | 0.1::real::float8 | '-inf'::float8 | '1e999'::float8
0.1::float8 + 0.2::float8 | 1::bool | true::int | true::text | 't'::bool | 'of'::bool | 'o'::bool
1::text | 1.50::text | 'abc'::varchar(2) | 'abc'::char | 'a'::char(3) | 'a '::char(3) = 'a' | NULL::int
CAST('a' AS character varying) | CAST(1 AS double precision) | 1::pg_catalog.int8 | pg_catalog.upper('a')
int8 '5' | text 'a' | 'a' || 1 | 1 || 'a' | 1 || interval '1 day' | 'a' || NULL | 'a' || true | 'a' || 'b' = 'ab'
E'a\n\x41\101\u00e9\'' | $$a'b$$ | $x$;$x$ | 'a\b' | 'it''s' | N'a' | /* a /* b */ c */ 1 | '?' | 'pg_class'
'5' = 5 | 5 + '1' | '1' + '1' | 'a' = 1 | 'a'::text = 1 | 2 = true | 1.0 = '1' | 't' AND true | 1 AND true
1 < 2 < 3 | NULL = NULL | NULL IS NULL | 1 ISNULL | 1 NOTNULL | 1 IS DISTINCT FROM NULL
1 IN (1, NULL) | 2 NOT IN (1, NULL) | 1 IN ('1', 2.5) | 2 BETWEEN '1' AND 3 | (1, 2) < (1, 3)
1 = ANY(ARRAY[1, 2]) | 3 <> ALL(ARRAY[1, 2]) | 1 < ANY(ARRAY[0, 2]) | 1 = ANY('{}') | 1 = ANY('{2,NULL}')
'a,b' = ANY('{x,"a,b"}') | 1 = ANY('{1}'::int8[]) | 1 = ANY(ARRAY[]::int[]) | ROW(1, 'a') = ROW(1, 'a')
'a_' LIKE 'a\_' | 'ab' LIKE 'a\_' | 'a\' LIKE 'a\' ESCAPE '' | 'a%' LIKE 'a!%' ESCAPE '!' | 'A' ILIKE 'a'
'a' NOT ILIKE 'A' | 'a' ~~ 'a%' | 'a' !~~* 'A' | 1 LIKE '1'
round(2.5) | round(-2.5) | round(2.5::float8) | round(3.5::float8) | round(-0.5::float8) | round(5)
round(2.675, 2) | round(2.675::float8::numeric, 2) | round(1.5, 3) | round(1250, -2)
trunc(1.99, 1) | trunc(-1.9) | floor(-1.5) | ceil(1.5) | ceiling(1) | sign(-2.5) | sign(-2) | abs(-1) | abs(-1.50)
sqrt(4) | sqrt(2.0) | power(2, 10) | mod(7, 2) | 10 / 4::numeric | round(10 / 3.0, 2)
round(5.35 / 2, 2) | (-5.35 / 2)::numeric(4,2) | 1.005::float8::numeric(4,2) | trunc(0.58 / 2, 2)
round(0.90 / 100 * 15, 2) | 1 / 3.0 * 3 > 0.5 | 1.0 / 0 * 2 | 1.0 / 2 / 0 | 1 / (1.0 / 0) | 7 / 2.0 / 2 | 1 - 7 / 2.0 | 7 / 2.0 % 2
round(99999999999999.0 / 1 * 1 / 3, 1) | 900000000000000000::numeric / 100 * 50 > 0 | (0.9::float8 / 100 * 15)::numeric(4,2)
concat('a', NULL, 1, true, 1.50) | concat(NULL) | concat_ws(',', 'a', NULL, 2) | concat_ws(NULL, 'a')
concat_ws(',', NULL) | length('é') | char_length('ab') | substring('hello' FROM 2 FOR 2) | substr('hello', 0, 3)
substring('hello' FOR 2) | position('l' IN 'hello') | strpos('a', '') | trim(' a ') | trim(LEADING 'x' FROM 'xax')
trim(TRAILING FROM ' a ') | btrim('xax', 'x') | left('abc', -1) | right('abc', 2) | lpad('a', 3, 'xy') | repeat('a', 2)
split_part('a,b', ',', 2) | replace('aa', 'a', 'b') | starts_with('ab', 'a') | lower(1)
coalesce(NULL, 1) | coalesce(NULL, NULL) | coalesce(1, 'a') | coalesce(1, true) | nullif(1, 1) | nullif('a', 'b')
greatest(1, 2.5) | least(1, NULL, 2::int8) | CASE WHEN true THEN 1 END | CASE 1 WHEN 2 THEN 'a' ELSE 'b' END
CASE WHEN true THEN 1.5 ELSE 2 END | (SELECT 1) | (SELECT 1 AS a) | EXISTS (SELECT 1) | ((SELECT 1) + 1)
date '2024-01-31' | '2024/1/31'::date | '20240131'::date | '2024-02-30'::date | 'x'::date | '2024-01-31 10:00'::date
timestamp '2024-01-31 10:00+05' | timestamptz '2024-01-31 10:00+05:30' | timestamp with time zone '2024-01-31'
'2024-01-31 10:00:00.1234567'::timestamp | '2024-01-31'::timestamp without time zone | date('2024-01-31')
make_date(2024, 2, 29) | make_date(1, '1', 1) | make_date(NULL, 1, 1) | make_date(2024.0, 1, 1) | to_char(date '0099-01-02', 'yyyymmdd')
date 'Jan 8 1999' | timestamptz '2024-07-01 10:00 Europe/Zurich' | '[1, 2]'::jsonb | '{'::jsonb
date '2024-01-31' + 1 | 1 + date '2024-01-31' | date '2024-03-01' - date '2024-01-31' | date '2024-03-01' - '2024-01-31'
date '2024-01-31' + interval '1 month' | date '2024-01-31' - interval '1 day 02:00' | date '2024-01-31' + interval '2' day
timestamp '2024-01-31' + '1.5 hours' | timestamp '2024-01-31' - 2 * interval '1 mon -1 week' | timestamp '2024-01-31' + 1
interval '1 day' > interval '23 hours' | timestamp '2024-01-31' + interval '1 day' / 3 | extract(epoch FROM interval '1 min')
now() > '2020-01-01' | now() - interval '1 day' < LOCALTIMESTAMP | CURRENT_TIMESTAMP::date = CURRENT_DATE
'\x00ff'::bytea | 'a\000'::bytea | '\x0'::bytea | length('\x00ff'::bytea) | '\x00'::bytea || '\x01'::bytea
'{A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11}'::uuid | 'x'::uuid | '[1, 2]'::json | '[1'::json
? | :a | `a` | [a] | 1a | "" | 'a | nothing | 1 2 | a.b | *
ARRAY[1, 2] | ARRAY['a b', NULL, '', 'NULL', 'x"\'] | ARRAY[1.5, 2] | ARRAY[true, NULL]::text | ARRAY[]::int[] | NULL::int[]
'{1, 2}'::int[]::text | '{a}'::text[] = ARRAY['a'] | ARRAY[10] > ARRAY[9, 1] | ARRAY['a', 'b'] < ARRAY['a', 'b', NULL]
(ARRAY[4, 5])[2] | (ARRAY[4, 5])[0] | (ARRAY[4, 5])[NULL] | (ARRAY[1.5])[1] * 2 | (ARRAY[date '2024-01-31'])[1] + 1
ARRAY[1] || 2 | 0 || ARRAY[1] | ARRAY[1] || '{2}' | ARRAY[1] || NULL::int | NULL::int[] || ARRAY[1]
array_append(NULL, 1) | array_prepend('a', ARRAY['b']) | array_position(ARRAY[1, NULL], NULL) | array_remove(ARRAY[1, 1], 1)
array_length(ARRAY[]::int[], 1) | array_upper(ARRAY[7], 2) | cardinality(ARRAY[1, NULL]) | array_to_string(ARRAY[1, NULL], ',', '?')
string_to_array('a,,b', ',') | string_to_array('', ',') | string_to_array('ab', NULL) | string_to_array('1, 2', ',')::int[]
ARRAY[1, 2] @> ARRAY[2] | ARRAY[NULL::int] <@ ARRAY[NULL::int] | ARRAY[1, NULL] && ARRAY[NULL, 2] | 1 = ANY (NULL::int[])
ARRAY(SELECT 1) | ARRAY(SELECT 'a' WHERE false) | ARRAY(SELECT x FROM generate_series(8, 11) x ORDER BY -x) | '1 2'::int2vector::text
unnest(ARRAY[1, 2]) + 1 | unnest(ARRAY['a']), generate_series(1, 2) | generate_subscripts(ARRAY[5, 6], 1) | unnest(NULL::int[])
'ab' ~ '^a' | 'ab' !~* 'B' | E'a\nb' ~ 'a.b' | E'a\nb' ~ 'a$' | 'a b' ~ 'a\b' | NULL ~ 'a' | 1 ~ 'a' | 'a' OPERATOR(pg_catalog.=) 'a'
substring('abc' FROM 'b.') | substring('abc' FROM '[(]|(c)') | substring('abc' FROM 'x') | regexp_replace('aAa', 'a', '\\', 'gi')
regexp_replace('ab', '(a)(b)', '\2\1') | regexp_replace('ab', 'x*', '-', 'g') | regexp_replace('ab', 'a', NULL)
6 & 3 | ~5 | 1 << 4 | -8 >> 1 | 1::int2 & 1::int8 | 1.5 & 1 | ascii('é') | ascii('') | chr(233) | translate('abca', 'aab', 'xy')
to_json('a"'::text) | to_json(ARRAY[1.50]) ::text | json_build_array(1, 'a', NULL, true)::text | json_build_object()::text
json_build_object(1, timestamp '2024-01-31 10:00')::text | jsonb_build_object('b', 1, 'a', 2)::text | json_build_object(NULL, 1)
('{"a": {"b":  1}}'::json -> 'a')::text | '{"a": null}'::jsonb ->> 'a' | '["\u00e9"]'::json ->> 0 | '[]'::json -> 0 | '1'::json -> 'a'
1e15::float8::text | 0.1::real::text | 0.1::real::numeric | ' yes'::text::bool | '1.5'::text::numeric | 5::oid | '5'::oid = 5
'abc'::"char" | 'a'::name | pg_typeof(1.5)::text | pg_typeof(ARRAY[1])::text | 23::regtype::text | 'int8'::regtype::oid
"""

EQUAL_OUTPUTS = r"""
* | item.* | ID | "Mixed" | "mixed" | "ID" | public.item.id | h + h | h + i | i + n | i * 1.5 | i / 2 | i % 4 | -h | -i | abs(i)
m * m | m / 2 | m % 1 | m + f | r + r | r + 1 | r * f | i * 1000000000 | n * 2 | i::numeric / 2 | m::int | f::int | r::int2
round(m / 100 * 15, 2) | i / 2.0 * h | m / 4 + m / 5 | m / 2 * n | round(m / 2, h) | floor(abs(m / 2)) | ceil(-(m / 2)) | (-(m / 5))::int
round(f) | round(m) | round(m, 1) | round(f::numeric, 1) | floor(m) | floor(i) | sign(m) | trunc(f) | i::text | m::text | b::text
d::text | ts::text | tz::text | u::text | n::int | i::int8 | i::bool | i::text::int | v::text | c::text | s::char(2) | v::varchar(1)
c = 'ab' | c = 'ab  ' | c LIKE 'ab' | c LIKE 'ab%' | length(c) | c || 'x' | concat(c, 'x') | v = 'ab' | upper(c) | c = s
i = '7' | n > '1' | m = '2.5' | f = '2.5' | r = '0.1' | r = 0.1 | b = 't' | b = 'no' | d = '2024-01-31' | d < '2024-01-31 10:00'
i = 'x' | i = '1.5' | s = 1 | b = 2 | d = 1 | d = s | ts > '2024-01-31 10:20+09' | tz > '2024-01-31 10:20+09' | ts < tz | d < ts
d < timestamp '2024-01-31 10:00' | ts >= date '2024-01-31' | y = '\x00ff' | u = 'A0EEBC999C0B4EF8BB6D6BB9BD380A11' | j IS NULL
s LIKE 'a\_b' | s LIKE '%\%' | s ILIKE 'a%' | s LIKE v | i IN ('7', 8) | i = ANY(ARRAY[7]) | s = ANY('{a_b}') | i = 7.0 | i < 7.5
d + 1 | d - i | d - d | d + interval '1 day' | ts + i * interval '1 minute' | tz - interval '1 year' | ts - tz > interval '1 hour'
extract(second FROM ts) | extract(milliseconds FROM ts) | extract(microseconds FROM tz) | extract(year FROM d) | extract(epoch FROM d)
extract(epoch FROM ts) | extract(dow FROM tz) | extract(month FROM ts) / 2 | date_part('second', ts) | date_part('hour', d)
extract(epoch FROM ts - tz) | extract(hour FROM d) | date_trunc('month', d) | date_trunc('hour', ts) | date_trunc('WEEK', tz)
make_date(2000 + i, id, 28) | to_char(d, 'YYYY-MM') | to_char(ts, 'DD.MM.YYYY, HH24:MI:SS') | to_char(tz, 'YYYY-MM-DD"T"HH24MISS') | to_char(d, 'HH24/mi')
ts::date | d::timestamp | tz::timestamp | ts AT TIME ZONE 'UTC' | tz AT TIME ZONE 'utc' | coalesce(d, ts) | coalesce(v, 'x')
coalesce(i, n) | coalesce(h, 0) | coalesce(m, f) | coalesce(r, 1) | nullif(i, 7) | nullif(i, 7.0) | nullif(v, 'ab') | greatest(h, i)
CASE WHEN b THEN i ELSE h END | CASE WHEN b THEN d ELSE '2020-01-01' END | CASE i WHEN '7' THEN s END | concat(i, s, b, d)
rank() OVER (ORDER BY i) | row_number() OVER (ORDER BY i DESC) | ntile(2) OVER (ORDER BY m) | lag(i) OVER (ORDER BY i)
sum(i) OVER (ORDER BY i ROWS BETWEEN 1 PRECEDING AND CURRENT ROW) | first_value(s) OVER (ORDER BY f DESC) | count(*) OVER ()
(SELECT max(p.id) FROM part p WHERE p.i = item.id) | (SELECT count(*) AS h FROM part WHERE id < h) | id IN (SELECT i FROM part)
ARRAY[i, h] | ARRAY[m] | ARRAY[f, r] | ARRAY[b] | ARRAY[ts] | ARRAY[tz] | ARRAY[u] | (ARRAY[tz])[1] | (ARRAY[b])[1] | (ARRAY[r])[1]
i = ANY (ARRAY(SELECT -i FROM item)) | h > ALL (ARRAY(SELECT h FROM item WHERE h < 0)) | s ~ '_' | c ~ 'b $' | i & h | f::text | j::jsonb
j -> 'a' | to_json(tz)::text | to_json(m)::text | to_json(f)::text | to_json(c)::text | ARRAY[c, 'a']::text | format('%s %L %s', b, c, ARRAY[f]) | (ARRAY[c])[1] = c | coalesce(nullif(ARRAY[i], '{7}'), '{0}')
"""

EQUAL_STATEMENTS = r"""
SELECT U&'d\0061t\+000061\\' AS U&"n\00e4me", u&'!d83d!de00''\' UESCAPE '!' AS b
SELECT x FROM (VALUES (1), (NULL), (2)) v (x) ORDER BY x USING > LIMIT 2
SELECT count(*), count(i), count(DISTINCT b), sum(h), sum(i), sum(n), sum(m), sum(r), sum(f), sum(n) / 2 FROM item
SELECT avg(i), avg(m), avg(r), round(avg(m), 2), min(h), max(m), min(v), max(c), max(d), stddev(i), variance(f) FROM item
SELECT var_pop('inf'::float8), stddev_pop('nan'::float4), var_samp('inf'::float8), var_pop(-1.5::float8)
SELECT count(DISTINCT (i, s)), count(DISTINCT (b, d, ts, m, c, u)), count((i, s)) FROM item | SELECT round(mean, 2), trunc(mean, 1) FROM means ORDER BY i
SELECT count(DISTINCT (a, b)) FROM (VALUES ('a,', 'b'), ('a', ',b'), ('', NULL), (NULL, ''), (NULL, NULL), (NULL, NULL), (',-', ''), ('', ',-'), ('a,+', ''), ('a', ',+')) v (a, b)
SELECT count(DISTINCT (a, b)), count((a, b)), count(DISTINCT (a, b, a)) FILTER (WHERE a <> 1), count(DISTINCT ROW(a)) FROM (VALUES (0, 2147483648), (1, 0), (1, 0), (0, 1), (-1, 2147483648), (-1, 0), (-1, 0), (1, NULL), (NULL, 1), (NULL, NULL), (9223372036854775807, 9223372036854775807), (2147483647, 2147483647)) v (a, b)
SELECT b, count(DISTINCT (i, h)), count(DISTINCT (id * 4000000000, i)) FROM item GROUP BY b ORDER BY 1
SELECT to_char(d, 'YYYY-MM'), count(DISTINCT (i, b)) FROM item GROUP BY to_char(d, 'YYYY-MM') ORDER BY 1
SELECT bool_and(b), every(b), string_agg(id::text, ',' ORDER BY i), count(*) FILTER (WHERE b) FROM item
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY i), percentile_disc(0.5) WITHIN GROUP (ORDER BY i) FROM item
SELECT i FROM item ORDER BY i | SELECT i FROM item ORDER BY 1 DESC | SELECT id FROM item ORDER BY i LIMIT 1
SELECT id FROM item ORDER BY i DESC NULLS LAST OFFSET 1 | SELECT id FROM item ORDER BY id FETCH FIRST ROW ONLY
SELECT id FROM item ORDER BY id LIMIT '1' | SELECT id FROM item ORDER BY id LIMIT ALL | SELECT id FROM item LIMIT 1, 2
SELECT i FROM item WHERE id = 1 FOR UPDATE OF item | SELECT id FROM item ORDER BY 1::int DESC, id
SELECT DISTINCT sum(n) FROM item GROUP BY id ORDER BY sum(n) | SELECT sum(n)::numeric FROM item HAVING sum(n) > 0.5
SELECT x / 2 FROM (SELECT sum(n) AS x FROM item GROUP BY id ORDER BY sum(n) LIMIT 1) q
SELECT count(*) FROM item GROUP BY 1::int | SELECT coalesce(i, NULL::numeric) / 2 FROM item ORDER BY id
(SELECT p.id FROM item x LEFT JOIN part p ON p.i = x.id) ORDER BY id | SELECT "s" FROM item WHERE ("s" LIKE 'a%' ESCAPE '\')
SELECT NULL::int, NULL::date, NULL::text, NULL::bool UNION ALL SELECT 1, '2024-01-01', 'a', 't' ORDER BY 1
SELECT a || 'x', b + 1, c FROM (SELECT NULL::text AS a, NULL::date AS b, NULL AS c) q | SELECT max(NULL::date), sum(NULL::int)
SELECT upper(NULL), NULL + 1, NULL::timestamp + interval '1 day', NULL::date - NULL::date, NOT NULL, NULL LIKE 'a'
SELECT 'NaN'::float8 > 1, '1.5'::text::float8
SELECT id FROM item WHERE (id, i) IN ((1, '7'), (2, 0)) | SELECT id FROM item WHERE (i, id) > ('-7', 2)
SELECT id FROM item WHERE m IN (SELECT '2.5'::numeric) | SELECT id FROM item WHERE '1' IN (SELECT id) ORDER BY 1
SELECT id FROM item WHERE d IN (SELECT ts::date::timestamp FROM item) | SELECT id FROM item WHERE m = 2.5000000000000000000001
INSERT INTO item (id, r, f) SELECT 10, 0.1, 'NaN' RETURNING r, f > 1 | UPDATE item SET i = 2147483647::int8 + 1
UPDATE item SET f = 1, m = 1, n = NULL, y = 'a', u = NULL RETURNING f, m, n, y | UPDATE item SET s = d, v = b RETURNING s, v
SELECT -i AS i FROM item ORDER BY i | SELECT -i AS i FROM item ORDER BY i::int8 | SELECT id FROM item ORDER BY 2
SELECT -i AS i FROM item ORDER BY i + 0 | SELECT id FROM item WHERE i
SELECT DISTINCT i + 1 FROM item ORDER BY i + 1 | SELECT DISTINCT ON (b) b, id FROM item ORDER BY b, id
SELECT i + 1, count(*) FROM item GROUP BY i + 1 ORDER BY i + 1 | SELECT i + 1 AS x FROM item GROUP BY x ORDER BY x
SELECT i, count(*) FROM item | SELECT sum(s) FROM item
SELECT id, count(*), grouping(id) FROM item GROUP BY ROLLUP (id) ORDER BY id | SELECT id FROM item ORDER BY 'a'
SELECT sum(i) OVER w FROM item WINDOW w AS (ORDER BY i) ORDER BY id | SELECT * FROM totals ORDER BY i
SELECT p.id FROM item x LEFT JOIN part p ON p.i = x.id ORDER BY p.id | SELECT id FROM item, part
SELECT * FROM (SELECT id, i FROM item) a FULL JOIN (SELECT i AS id, w FROM part) b USING (id) ORDER BY id, w
SELECT * FROM totals NATURAL JOIN (SELECT id, i FROM part) p ORDER BY id | SELECT item.id FROM item x
SELECT x.id, l.k FROM item x, LATERAL (SELECT x.i + 1 AS k) l ORDER BY 1 | SELECT count(*) FROM (item CROSS JOIN part)
SELECT count FROM (SELECT count(*) FROM item) q | SELECT * FROM "Item" | SELECT id FROM PUBLIC.ITEM ORDER BY id
SELECT i FROM item UNION SELECT '5' ORDER BY i | SELECT 1 UNION ALL SELECT 2.5 UNION ALL SELECT NULL ORDER BY 1 DESC
SELECT 1 UNION SELECT 2 INTERSECT SELECT 3 | SELECT 1 UNION SELECT true | (SELECT d FROM item) UNION (SELECT ts FROM item) ORDER BY 1
SELECT d FROM item UNION SELECT d FROM item UNION SELECT ts FROM item ORDER BY 1 | SELECT 1, 2 UNION SELECT 1
VALUES (1, 'a'), (NULL, 'b') ORDER BY 1 | SELECT * FROM (VALUES (1, '2024-01-01'::date), ('2', '2024-01-02')) v (a) ORDER BY a
SELECT g, g / 2 FROM generate_series(1, 3) g ORDER BY 1 | SELECT * FROM generate_series(1, 2) ORDER BY 1 | TABLE totals ORDER BY 1
WITH RECURSIVE c (k) AS (SELECT 1 UNION ALL SELECT k + 1 FROM c WHERE k < 3) SELECT k FROM c ORDER BY k
WITH item AS (SELECT 1 AS a) SELECT a, (SELECT count(*) FROM public.item) FROM item
WITH a AS (SELECT id FROM item) SELECT b.id FROM a LEFT JOIN a b ON b.id = a.id + 1 ORDER BY b.id
INSERT INTO item (id, i, m, s, b, d) VALUES (10, 1.5, 1.005, 1.50, 'yes', timestamp '2024-01-01 10:00') RETURNING i, m, s, b, d, "Mixed"
INSERT INTO item (id, ts, tz) VALUES (10, now(), LOCALTIMESTAMP) RETURNING ts = tz, ts::date = CURRENT_DATE
INSERT INTO item (id, v, c) VALUES (10, 'abcde   ', 'a') RETURNING v, c | INSERT INTO item (id, v) VALUES (10, 'abcdef')
INSERT INTO item (id, v) VALUES (10, N'a ') RETURNING v | INSERT INTO item (id, c) VALUES (10, repeat('a', 5))
INSERT INTO part (id) VALUES (NULL) | INSERT INTO item (id, b) VALUES (10, 2) | INSERT INTO item (id, i) VALUES (10, '1'::text)
INSERT INTO item (id, h) VALUES (10, 40000) | INSERT INTO item (id, m) VALUES (10, 1e7) | INSERT INTO item (id, i) VALUES (10, 99)
INSERT INTO item (id, u) VALUES (10, 'x') | INSERT INTO item (id, j) VALUES (10, '{') | INSERT INTO item (id, x) VALUES (10, 1)
INSERT INTO item (id, i) VALUES (10) | INSERT INTO item (id) VALUES (10, 1) | INSERT INTO item VALUES (10, 1) RETURNING h, i
INSERT INTO item (id, i, d) SELECT id + 10, m, '2024-01-01' FROM item RETURNING i, d | INSERT INTO part VALUES (9, 9)
INSERT INTO part VALUES (1), (4) ON CONFLICT (id) DO UPDATE SET w = part.w + excluded.id RETURNING id, w
INSERT INTO part VALUES (4), (4) ON CONFLICT (id) DO UPDATE SET w = 1 | INSERT INTO part VALUES (4), (4) ON CONFLICT DO NOTHING
UPDATE item SET i = m, h = f, m = m / 3, s = i, f = m, r = f, n = 2.5 RETURNING i, h, m, s, f, r, n
UPDATE item SET ts = tz, tz = ts, d = ts, c = v, v = c RETURNING ts, tz, d, c, v | UPDATE item SET v = s || s
UPDATE item SET (i, b) = ('1', 'f'), "Mixed" = DEFAULT WHERE id = '1' RETURNING i + 1, b, "Mixed" | UPDATE item SET i = s
UPDATE item SET ts = CURRENT_TIMESTAMP RETURNING ts > '2020-01-01' | UPDATE item SET id = NULL | UPDATE item SET r = 0.3 RETURNING r
UPDATE part p SET w = x.m / 3 FROM item x WHERE x.id = p.i RETURNING p.id, w | DELETE FROM part USING item WHERE item.id = part.i
UPDATE item SET d = '2024-01-31'::date + 1, ts = ts + 2 * interval '1 day', s = 'a' || 1, f = 7 / 2 RETURNING d, ts, s, f, 1, 'a'
UPDATE item SET tz = '2024-01-01 10:00+01', s = 5 WHERE s LIKE 'a%' OR d IN ('2024-02-29') OR m = '2' OR ts < '2000-01-01' RETURNING tz, s
UPDATE item SET i = CASE WHEN b THEN 1 ELSE coalesce(h, 2) END, m = 5::numeric / 2, v = left('abc', 2) WHERE 1 = 1 RETURNING i, m, v
INSERT INTO item (id, d, ts, tz, s, i) VALUES (10, '2024-01-31', '2024-01-31', '2024-01-31 10:00+01', 1, 1 + 1) RETURNING d, ts, tz, s, i
WITH old AS (SELECT 1 AS id) DELETE FROM part WHERE id IN (SELECT id FROM old) RETURNING id, i, w
CREATE TABLE x (a int REFERENCES nowhere)
SELECT array_agg(i ORDER BY i DESC), array_agg(DISTINCT i), array_agg(DISTINCT s ORDER BY s), array_agg(b) FILTER (WHERE false), bit_or(h) FROM item
SELECT json_agg(m ORDER BY id)::text, array_agg(d ORDER BY id), array_agg(c ORDER BY id) FROM item | SELECT array_agg(id) OVER (ORDER BY id) FROM item
SELECT id, u.* FROM item LEFT JOIN unnest(ARRAY[i], ARRAY[s, v]) WITH ORDINALITY u(a, b) ON true ORDER BY 1, 4
SELECT * FROM unnest(ARRAY[1]) | SELECT * FROM upper('a') WITH ORDINALITY | SELECT x FROM generate_series(5, 1, -2) WITH ORDINALITY x ORDER BY ordinality
SELECT ARRAY[h] AS a, count(*) FROM item GROUP BY 1 ORDER BY a DESC | SELECT DISTINCT ARRAY[i] FROM item ORDER BY 1
SELECT * FROM (SELECT ARRAY[1] UNION SELECT '{1}' UNION SELECT ARRAY[2::int8]) q(a) ORDER BY a | SELECT j.w FROM (part JOIN totals USING (i)) j ORDER BY 1
SELECT id FROM item WHERE ARRAY[h + 0] IN (SELECT ARRAY[id + 1] FROM part) | SELECT id FROM item WHERE ARRAY[i] IN ('{7}', '{8}')
DELETE FROM part WHERE id IN (SELECT unnest(ARRAY[1, 3])) RETURNING id | INSERT INTO part (id) SELECT generate_series(7, 8) RETURNING id
UPDATE item SET i = i & 6, s = translate(s, 'a', 'b') RETURNING i, s | INSERT INTO item (id, s) SELECT 9, array_agg(id ORDER BY id) FROM part RETURNING s
"""

REFUSED = r"""
SELECT rank(1) WITHIN GROUP (ORDER BY i) FROM item
CREATE TABLE x () | CREATE VIEW x WITH (security_barrier) AS SELECT 1 | CREATE VIEW x AS SELECT i FROM item WITH CHECK OPTION
SELECT ARRAY[ARRAY[1]] | SELECT least((1, 2), (3, 4)) | SELECT 'Infinity'::numeric | SELECT '10:00+01'::timetz | SELECT 'a' ~ '(?=a)'
SELECT DISTINCT i FROM item FOR UPDATE SKIP LOCKED | SELECT B'1'
EXPLAIN (BUFFERS) SELECT 1
EXPLAIN (VERBOSE, COSTS) SELECT 1
"""


def cases(block):
    return [case for line in block.strip().splitlines() for case in line.split(" | ")]


EQUAL = [
    *(f"SELECT {each}" for each in cases(EQUAL_CONSTANTS)),
    *(f"SELECT {each} FROM item ORDER BY item.id" for each in cases(EQUAL_OUTPUTS)),
    *cases(EQUAL_STATEMENTS),
]
