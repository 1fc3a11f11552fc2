"""Enums, their arrays, and domains."""

SETUP = [
    "CREATE TYPE rating AS ENUM ('G', 'PG-13', 'NC-17', '', 'it''s, \"so\"', 'Ä')",
    "ALTER TYPE rating ADD VALUE 'R' BEFORE 'NC-17'",
    "CREATE DOMAIN percent AS integer CHECK (VALUE BETWEEN 0 AND 100)",
    "CREATE DOMAIN tag AS varchar(3) NOT NULL CHECK (VALUE <> '')",
]
SAMPLES = {
    "rating": ["G", "PG-13", "R", "NC-17", "", 'it\'s, "so"', "Ä"],
    "rating[]": ["{}", "{G}", "{R,G}", "{NC-17,NULL}", '{"",R,R}'],
    "text": ["G", "R", "g", " G", "", "NC-17"],
    "text[]": ["{G,NULL}", "{}", "{X}"],
    "percent": ["0", "7", "100"],
}
FORMS = """
<rating>
<rating> = <rating>
<rating> <> 'R'
<rating> = 'X'
<rating> = <text>
<rating> < <rating>
<rating> >= 'R'
<rating> BETWEEN <rating> AND <rating>
<rating> IN ('G', <rating>)
<rating> IS DISTINCT FROM <rating>
(<rating>, 1) < (<rating>, 2)
<rating>::text
<rating>::varchar(2)
<rating>::integer
<text>::rating
<rating> || '!'
<rating> LIKE 'G'
length(<rating>)
concat(<rating>, 1)
to_jsonb(<rating>)
SELECT pg_typeof(<rating!>)::text, pg_typeof(<rating[]!>)::text
coalesce(<rating>, 'G')
nullif(<rating>, 'G')
CASE <rating> WHEN 'G' THEN <rating> ELSE 'R' END
greatest(<rating>, <rating>, 'PG-13')
least(<rating>, <rating>)
enum_first(<rating>)
enum_last(<rating>)
enum_range(<rating>)
enum_range(<rating>, <rating>)
enum_range(NULL, <rating>)
<rating[]>
<rating[]>::text
<rating[]>::text[]
<text[]>::rating[]
<text[]>::text::rating[]
(<rating[]>)[1]
<rating[]> < <rating[]>
<rating[]> = <rating[]>
<rating[]> @> '{R}'
<rating[]> && <rating[]>
<rating[]> || <rating>
ARRAY[<rating>, 'G']
array_remove(<rating[]>, <rating>)
array_position(<rating[]>, <rating>)
array_to_string(<rating[]>, '/')
<rating> = ANY (<rating[]>)
<rating> > ALL (<rating[]>)
<percent> + 1
(<percent> * 2)::percent
SELECT <text>::tag FROM <> WHERE id = <percent!>
SELECT <text!>::tag
SELECT id, <rating#1> FROM <> ORDER BY 2 DESC, id LIMIT 20
SELECT id FROM <> ORDER BY <rating[]>, id
SELECT DISTINCT <rating#1> FROM <> ORDER BY 1
SELECT DISTINCT ON (<rating#1>) id FROM <> ORDER BY <rating#1>, id
SELECT <rating#1>, count(*), min(<rating#2>), max(<rating#2>) FROM <> GROUP BY 1 ORDER BY 1
SELECT <rating> FROM <> UNION SELECT 'G' ORDER BY 1
SELECT rank() OVER (ORDER BY <rating>), max(<rating>) OVER (ORDER BY id) FROM <> ORDER BY id
SELECT array_agg(<rating#1> ORDER BY <rating#1>) FROM <>
SELECT array_agg(DISTINCT <rating#1> ORDER BY <rating#1>) FROM <>
SELECT percentile_disc(0.4) WITHIN GROUP (ORDER BY <rating>) FROM <>
SELECT count(*) FROM <> WHERE <rating> < ANY (SELECT <rating> FROM <> WHERE id < 3)
SELECT count(*) FROM <> a JOIN <> b ON a.<rating> = b.<rating> AND a.<rating> < b.<rating>
SELECT x FROM unnest(enum_range(NULL::rating)) x ORDER BY x DESC
UPDATE <> SET <rating#1> = <rating#2> RETURNING id, <rating#1>
UPDATE <> SET <rating#1> = <text!>::rating WHERE id = 1 RETURNING <rating#1>
UPDATE <> SET <rating[]#1> = <rating[]> || <rating> RETURNING id, <rating[]#1>
UPDATE <> SET <rating[]#1> = <rating[]!> WHERE id = 1 RETURNING <rating[]#1>
UPDATE <> SET <percent#1> = <percent> + <percent!> RETURNING id, <percent#1>
INSERT INTO <> (id, <rating#1>, <rating[]#1>) VALUES (99, <rating!>, <rating[]!>) RETURNING *
"""
