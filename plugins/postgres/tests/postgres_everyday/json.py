"""JSON operators, builders, aggregates and sets, and the statements that Django and Drizzle generate."""

_OBJECTS = [
    "{}",
    '{"a": 1}',
    '{"a": 1.0}',
    '{"a": true}',
    '{"a": null, "b": {"c": null, "0": [null]}}',
    ' { "b" : [1,  2.50, {"c": "x"}], "a": "y", "a": {"b": 1e2} } ',
    r'{"é": "\u00e9\n\"\\u0000\/", "aa": -0.0, "b": [], "": "\ud83d\ude00\u0001"}',
    '{"a": ["a", "b"], "1": "one"}',
]
_ARRAYS = [
    "[]",
    "[1]",
    "[true]",
    '["a", "b", "a"]',
    '[1, [2, 3], {"a": 1, "b": 2}, null]',
    '[[3], {"a": 1}]',
    "[[]]",
]
_NUMBERS = ["1", "0", "-2.5", "-2.51", "2.5", "10", "1.5e-3", "40000", "3e9", "1e19"]
_DOCUMENTS = [*_OBJECTS, *_ARRAYS, "null", "true", "false", '"a"', '""', " 1 ", "-1E+2"]

SETUP = [
    "CREATE TABLE json_owner (id integer PRIMARY KEY, name varchar(9), since timestamp, tags text[])",
    "CREATE TABLE json_pet (id integer PRIMARY KEY, owner integer, price numeric(6,2), data jsonb)",
    "INSERT INTO json_owner VALUES (1, 'a\"', '2024-01-02 03:04', '{x,NULL}'), (2, NULL, NULL, NULL)",
    "INSERT INTO json_pet VALUES (1, 1, 2.5, '{\"a\":1}'), (2, 1, NULL, '[]'), (3, NULL, 0, NULL)",
]

SAMPLES = {
    "json": _DOCUMENTS,
    "jsonb": _DOCUMENTS,
    "json_object=json": _OBJECTS,
    "jsonb_object=jsonb": _OBJECTS,
    "json_array=json": _ARRAYS,
    "jsonb_array=jsonb": _ARRAYS,
    "tree=jsonb": _OBJECTS + _ARRAYS,
    "number=jsonb": _NUMBERS,
    "escapes=json": [r'["\u0000", 1]', r'["\ud800"]', r'["a", "\udc00x"]', "[1e1000000]"],
    "input=text": [*_OBJECTS[4:], "", "{", "[1,]", "01", "NaN", "nul", '"\t"', "1 2", r'"\u0000"', "0e5"],
    "uuids=text": ["{A0EEBC99-9C0B-4EF8-BB6D-6BB9BD380A11}", "a0eebc999c0b4ef8bb6d6bb9bd380a11", "a0ee"],
    "text": ["a", "b", "é", "", "0", "1", "-1", 'q"\\\n'],
    "path=text[]": [
        *("{}", "{a}", "{b}", "{a,b}", "{b,2,c}", "{b,-1}", "{b,9}", "{b,-9}", "{b,0,0}", "{x,y}"),
        *("{0}", "{-1}", "{1,0}", "{2,a}", "{a,NULL}", "{+1}", '{" 1"}'),
    ],
    "int": ["0", "1", "2", "-1", "-3", "9", "-2147483648"],
    "bool": ["t", "f"],
    "numeric": ["1.50", "-0.001", "12345678901234567890123"],
    "numeric(6,2)": ["1.5", "0"],
    "float8": ["1e30", "0.1", "NaN", "-Infinity", "2"],
    "char(3)": ["a", ""],
    "date": ["2024-02-29"],
    "time": ["24:00", "01:02:03.5"],
    "timestamp": ["2024-02-29 01:02:03.25"],
    "timestamptz": ["2024-02-29 01:02+05:30"],
    "interval": ["1 mon -2 days 3 seconds"],
    "bytea": ["\\x00ff"],
    "inet": ["10.0.0.1", "::1/64"],
    "int[]": ["{}", "{1,NULL,3}"],
    "bool[]": ["{t,f}"],
    "timestamptz[]": ['{"2024-02-29 01:02+00",NULL}'],
    "jsonb[]": ['{"[1,2]",null,"null"}'],
}

_FOR_BOTH_TYPES = """
<JSON> -> <text>
<JSON> -> <int>
<JSON> ->> <text>
<JSON> ->> <int>
<JSON_object> -> 'b' -> 2 ->> 'c'
<JSON> #> <path>
<JSON> #>> <path>
<JSON> #>> '{}'
JSON_extract_path(<JSON>, <text>)
JSON_extract_path_text(<JSON_object>, 'b', <text>)
JSON_typeof(<JSON>)
JSON_array_length(<JSON>)
JSON_strip_nulls(<JSON>)
<JSON>::text
<input>::JSON
JSON_object(<path>)
JSON_object(<path>, <path>)
JSON_build_array()
JSON_build_object()
JSON_build_object('a')
JSON_build_object(<path!>, 1)
JSON_build_array(<int>, 'a', NULL, <json>, 1.50, ARRAY[<text>], ROW(<bool>, <int>))
JSON_build_object(<text>, <jsonb>, 'a', <int[]>, 1, NULL)
JSON_build_object(<timestamp>, 1, <bool>, 2, <numeric>, 3)
to_JSON('a')
SELECT * FROM JSON_each(<JSON!>)
SELECT * FROM JSON_array_elements(<JSON!>)
SELECT * FROM JSON_object_keys(<JSON_object!>)
SELECT id, e.* FROM <>, JSON_each_text(<JSON_object>) WITH ORDINALITY e ORDER BY id, ordinality
SELECT id, v FROM <> LEFT JOIN LATERAL JSON_array_elements_text(<JSON_array>) v ON true ORDER BY 1, 2
SELECT e ->> 'a', e.value -> 0 FROM JSON_array_elements(<JSON_array!>) AS e
SELECT JSON_array_elements(<JSON_array>) FROM <> WHERE id = 3
SELECT DISTINCT JSON_object_keys(<JSON_object>) FROM <> ORDER BY 1
SELECT JSON_agg(DISTINCT <int>), JSON_agg(id) FILTER (WHERE id < 0) FROM <>
SELECT JSON_agg(<text>) OVER (ORDER BY id ROWS 1 PRECEDING) FROM <> ORDER BY id
SELECT JSON_agg(t ORDER BY id) FROM json_owner t
SELECT JSON_agg(t) FROM (SELECT id, <json> AS "A b" FROM <> ORDER BY id DESC LIMIT 3) t
SELECT JSON_agg(p.* ORDER BY p.id) FROM json_owner o LEFT JOIN json_pet p ON owner = o.id
SELECT JSON_object_agg(<text#1>, <json> ORDER BY id) FILTER (WHERE <text#1> IS NOT NULL) FROM <>
SELECT JSON_object_agg(<text>, id) FROM <>
SELECT JSON_object_agg(id, t ORDER BY id) FROM json_pet t
SELECT to_JSON(t) FROM json_owner t ORDER BY id
"""

FORMS = "".join(_FOR_BOTH_TYPES.replace("JSON", each) for each in ("json", "jsonb"))
for _type in (each for each in SAMPLES if "=" not in each):
    FORMS += f"to_json(<{_type}>)\nto_jsonb(<{_type}>)\nSELECT json_agg(<{_type}> ORDER BY id) FROM <>\n"
FORMS += """
<jsonb> @> <jsonb>
<tree> <@ <tree>
SELECT a.id, b.id FROM <> a, <> b WHERE a.<jsonb> @> b.<jsonb> ORDER BY 1, 2
<jsonb> ? <text>
<jsonb> ?| <path>
<jsonb> ?& <path>
jsonb_exists(<tree>, <text>) OR jsonb_exists_any(<tree>, <path>) OR jsonb_exists_all(<tree>, <path>)
<jsonb> || <jsonb>
<jsonb> || '{"a": 2}'
<jsonb> || <text>
<tree> - <text>
<jsonb> - 'a'
<jsonb> - <int>
<jsonb_array> - <int>
<tree> - <path>
<jsonb> #- <path>
<tree> #- <path>
(<jsonb>)[<text>]
(<jsonb>)[<int>]
(<jsonb_object>)['b'][2]['c']
(<jsonb>)[1:2]
(<jsonb>)[1.5]
(<json>)['a']
jsonb_set(<jsonb>, <path>, <jsonb>)
jsonb_set(<tree>, <path>, '7', <bool>)
jsonb_set(<tree>, '{0}', '7', create_if_missing => false)
jsonb_insert(<tree>, <path>, <jsonb>)
jsonb_insert(<tree>, <path>, '7', <bool>)
jsonb_pretty(<jsonb>)
<jsonb> = <jsonb>
<jsonb> < <jsonb>
<json> = <json>
(SELECT <jsonb!> EXCEPT SELECT '1.0')
greatest(<jsonb>, <number>, '9')
least(<jsonb>, <jsonb>)
greatest(ARRAY[<jsonb>, <jsonb>], ARRAY[<number>], '{9}')
<json> @> <json>
<json>::jsonb
<jsonb>::json
<json>::int
<jsonb>::bool
<jsonb>::int
<number>::int2
<number>::int
<number>::int8
<number>::numeric
<number>::numeric(6,1)
<number>::float4
<number>::float8
<uuids>::uuid
<escapes> -> 1
<escapes>::jsonb
json_array_length(<escapes>)
array_to_json(<path>)
array_to_json(<int[]>, <bool>)
row_to_json(ROW(<int>, <text>), <bool>)
SELECT row_to_json(t.*) FROM <> t ORDER BY id
SELECT id FROM <> ORDER BY <jsonb>, id
SELECT id FROM <> ORDER BY <number> DESC, id
SELECT id FROM <> ORDER BY <json>
SELECT jsonb_agg(DISTINCT <number>) FROM <>
SELECT <jsonb_object> ->> 'a', count(*) FROM <> GROUP BY 1 ORDER BY 1
SELECT <tree#1> -> 'b', count(*) FROM <> GROUP BY <tree#1> -> 'b' ORDER BY 1
SELECT DISTINCT <tree> -> 'b' FROM <> ORDER BY 1
SELECT id FROM <> WHERE (<jsonb> -> 'a') = '1'::jsonb OR (<jsonb> -> 'a') = 'null' ORDER BY id
SELECT id FROM <> WHERE (<jsonb> #> ARRAY['a', 'b']) >= '99'::jsonb ORDER BY id
SELECT id FROM <> WHERE (<jsonb> -> 0) IN ('1'::jsonb, '"a"'::jsonb) ORDER BY id
SELECT id FROM <> WHERE UPPER((<jsonb> ->> 0)::text) LIKE UPPER('%a%') ORDER BY id
SELECT id FROM <> WHERE (<jsonb> -> 'b') ?| '{c,d}' OR <jsonb> ?& ARRAY['a', '1'] ORDER BY id
SELECT o.id, c.data FROM json_owner o LEFT JOIN LATERAL (SELECT coalesce(json_agg(json_build_array(id, \
price, data) ORDER BY id DESC), '[]'::json) AS data FROM (SELECT *, row_number() OVER (ORDER BY id) \
FROM json_pet WHERE owner = o.id ORDER BY id LIMIT 5) p) c ON true ORDER BY 1
SELECT c.data FROM json_pet p LEFT JOIN LATERAL (SELECT json_build_array(id, since, tags) AS data FROM \
(SELECT * FROM json_owner WHERE id = p.owner LIMIT 1) o) c ON true ORDER BY p.id
UPDATE <> SET <jsonb#1> = jsonb_set(<jsonb_object>, '{n}', to_jsonb(id)) - 'a' RETURNING id, <jsonb#1>
UPDATE <> SET <jsonb#1> = <json> WHERE id < 9 RETURNING <jsonb#1>::text
UPDATE <> SET <jsonb#1> = <jsonb#1> - 'a' RETURNING id
INSERT INTO json_pet VALUES (9, 1, 1, jsonb_build_object('k', <text!>)) RETURNING to_json(json_pet)
INSERT INTO json_pet VALUES (1, 1, 1, <tree!>) ON CONFLICT (id) DO UPDATE SET data = json_pet.data || \
excluded.data RETURNING data
UPDATE <> SET <jsonb_object#1>['n'] = <jsonb>, <jsonb_object#1>[<text!>] = '1' RETURNING <jsonb_object#1>
UPDATE <> SET <tree#1>[<int!>] = <jsonb!> RETURNING id, <tree#1>
UPDATE <> SET <number#1>[0] = '1' RETURNING id
DELETE FROM <> WHERE <jsonb> @> '{"a": 1}' RETURNING id
"""
FORMS += """
SELECT * FROM jsonb_to_recordset('[{"a":1,"b":"x"},{"b":[1.0],"c":2},{"a":null}]') x(a int, b text)
SELECT * FROM json_to_record('{"a":"x","b":null,"c":{"k":1}}') AS (a json, b jsonb, c jsonb, d date)
SELECT * FROM jsonb_to_record('{"a":[1,null],"b":"{x}","c":["y"]}') x(a int[], b text[], c jsonb[])
SELECT * FROM json_to_recordset('[{"a":1.005,"b":"x","c":true}]') x(a numeric(5,2), b char(3), c bool)
SELECT * FROM json_to_record('{"a":"long"}') x(a varchar(2))
SELECT * FROM jsonb_to_record('{"a":1.5}') x(a int)
SELECT * FROM jsonb_to_recordset('[1]') x(a int)
SELECT * FROM jsonb_to_recordset('{}') x(a int)
SELECT to_json(x) FROM jsonb_to_record(NULL) x(a int)
SELECT * FROM jsonb_to_record('{}') x(a int, a int)
SELECT * FROM jsonb_to_record('{}') x
SELECT * FROM generate_series(1, 2) x(a int)
"""
