"""Rows as values, as applications nest them in JSON. Their type is reported as text, so each is cast."""

SETUP = [
    "CREATE TABLE row_list (id integer PRIMARY KEY, name text NOT NULL, tags text[], opened timestamptz)",
    "CREATE TABLE row_member (list integer, email varchar(20), is_active boolean, fee numeric, data jsonb)",
    "INSERT INTO row_list VALUES (1, 'a \"b\"', '{x,\"y z\",NULL}', '2024-01-02 03:04Z')",
    "INSERT INTO row_list VALUES (2, '', NULL, NULL), (3, 'c', '{}', '2024-07-01Z')",
    "INSERT INTO row_member VALUES (1, 'é@x', true, 1.50, '{\"a\": [1]}'), (1, '(,)', false, 'NaN', 'null')",
    "INSERT INTO row_member VALUES (2, NULL, NULL, 1.5, NULL), (NULL, NULL, NULL, NULL, NULL)",
]

SAMPLES = {
    "int": ["0", "-7", "2147483647"],
    "text": ["", "a", "é ü", 'q"\\\n', "(1,2)", "NULL", "{}"],
    "bool": ["t", "f"],
    "numeric": ["1.50", "-0.001", "NaN"],
    "float8": ["1e30", "0.1", "-Infinity"],
    "char(3)": ["a", ""],
    "date": ["2024-02-29"],
    "timestamp": ["2024-02-29 01:02:03.25"],
    "timestamptz": ["2024-02-29 01:02+05:30"],
    "interval": ["1 mon -2 days 3 seconds"],
    "bytea": ["\\x00ff"],
    "inet": ["10.0.0.1", "10.0.0.0/8"],
    "json": [' {"b": "\\"", "a": 1e2}', "null", '""'],
    "text[]": ["{}", '{a,NULL,"b \\"c\\\\"}'],
    "bool[]": ["{t,NULL,f}"],
}

_PAIRS = "row_list l LEFT JOIN row_member m ON m.list = l.id"
_MEMBERS = "FROM row_member m WHERE m.list = l.id"
_LISTS = "FROM row_list l ORDER BY id"

FORMS = f"""
ROW(<int>, <text>, <bool>, <numeric>, <float8>, <char(3)>, <bytea>, <inet>)::text
ROW(<date>, <timestamptz>, <interval>, <json>, <text[]>, ROW(<text>, ROW(<int>)), 'x', NULL)::text
md5(ROW(<text>)::text) || ROW(1)::text
ARRAY[ROW(<int>, <text>), NULL]::text
to_json(ARRAY[ROW(<int>, <text>, ROW(<bool>, <timestamp>)), NULL])
to_jsonb(CASE WHEN <bool> THEN ROW(<numeric>, <json>) END)
ROW(<int>, <text>) IS NULL
ROW(<int>, ROW(<text>)) IS NOT NULL
SELECT array_to_json(array_agg(r ORDER BY id)) FROM <> r
SELECT to_jsonb(array_agg(r ORDER BY id)), array_agg(r ORDER BY id)::text FROM <> r
SELECT array_to_json(array_agg(ROW(<text>, ROW(<bool>, <text>), <text[]>) ORDER BY id), true) FROM <>
SELECT row_to_json(x), row_to_json(r, true) FROM (SELECT id, r FROM <> r) x ORDER BY id
SELECT (r).f1, (r).f2, (r).f3 FROM (SELECT id, (<text>, <numeric>, <bool>) r FROM <>) x ORDER BY id
SELECT (r).f1, to_json((r).f2) FROM (SELECT id, (<bytea>, ROW(<json>)) r FROM <>) x ORDER BY id
SELECT (r).f1, (r).f2, (r).f3 FROM (SELECT id, (<text[]>, <timestamptz>, <char(3)>) r FROM <>) x ORDER BY id
SELECT r IS NULL, r IS NOT NULL, r = (0, 'a'::text) FROM (SELECT id, (<int>, <text>) r FROM <>) x ORDER BY id
SELECT r::text, count(*) FROM (SELECT (<int>, <numeric>) r FROM <>) x GROUP BY r ORDER BY x.r
SELECT count(*) FROM (SELECT DISTINCT (<text>, <bool>) FROM <>) x
SELECT array_to_json(array_agg(DISTINCT (<int>, <date>))) FROM <>
SELECT array_to_json(array_agg(p)) FROM (SELECT id, name FROM row_list WHERE id = 1) p
SELECT array_to_json(array_agg(l)), to_json(coalesce(array_agg(l), '{{}}')) FROM row_list l WHERE id < 0
SELECT l.id, array_to_json(array_agg(m ORDER BY email)) FROM {_PAIRS} GROUP BY 1 ORDER BY 1
SELECT l.id, json_agg(m ORDER BY email) FILTER (WHERE m IS NOT NULL) FROM {_PAIRS} GROUP BY 1 ORDER BY 1
SELECT row_to_json(x) FROM (SELECT l, m AS member FROM {_PAIRS} ORDER BY id, email) x
SELECT json_agg(x) FROM (SELECT id, (SELECT array_agg(m ORDER BY email) {_MEMBERS}) AS members {_LISTS}) x
SELECT array_to_json(ARRAY(SELECT m {_MEMBERS} ORDER BY email)) {_LISTS}
SELECT row_to_json((SELECT d FROM (SELECT name, tags) d)) {_LISTS}
SELECT json_agg((SELECT d FROM (SELECT id, name) d) ORDER BY id) FROM row_list
SELECT json_build_object('first', (SELECT m {_MEMBERS} ORDER BY email LIMIT 1)) {_LISTS}
SELECT to_json((array_agg(l ORDER BY id DESC))[1]), ((array_agg(l ORDER BY id))[1]).name FROM row_list l
SELECT to_json(r) FROM (SELECT unnest(array_agg(l ORDER BY id)) r FROM row_list l) x
SELECT to_json(lag(l) OVER (ORDER BY id)), l::text {_LISTS}
SELECT to_json(r) FROM (SELECT l r FROM row_list l UNION ALL SELECT NULL) x ORDER BY (r).id
SELECT count(*) FROM (SELECT ROW(fee) FROM row_member UNION SELECT ROW(1.500)) x
WITH x AS (SELECT l, 1 AS n FROM row_list l) SELECT to_jsonb(x), (x.l).name FROM x ORDER BY (l).id
SELECT cardinality(array_agg(l)), array_to_string(array_agg(l ORDER BY id), ';') FROM row_list l
"""
