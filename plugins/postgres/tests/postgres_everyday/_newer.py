"""What PostgreSQL 16 to 18 have added. Only version 18 can be its referee."""

SETUP = ["CREATE TYPE grade AS ENUM ('low', 'fair', 'high')"]
SAMPLES = {
    "int4": ["0", "5", "-1", "2147483647"],
    "int8": ["64", "-9223372036854775808"],
    "float8": ["0", "0.5", "-2", "5", "-1.5", "30", "200", "NaN", "Infinity"],
    "bool": ["t", "f"],
    "bytea": ["", "abc", "\\x00ff10"],
    "text": ["Straße", "ÄB", "", "12", "2024-02-30", "{1,2}"],
    "document=text": ["1", '"a"', "[1, null]", '{"a": 1, "a": 2}', '{"a": {"b": 1}}', "{", ""],
    "type=text": ["int", "numeric(1)", "date", "varchar(2)", "int[]", "uuid"],
    "zone=text": ["Europe/Vienna", "UTC", "America/Sao_Paulo"],
    "jsonb": ['{"b": 1, "a": [2]}', "3"],
    "timestamptz": ["2024-03-30 12:00Z", "2024-10-26 23:30Z", "2024-01-31 00:00Z"],
    "timestamp": ["2024-03-31 02:30"],
    "interval": ["1 day", "1 month 2 hours", "-24 hours"],
    "uuid": [
        "019535d9-3df7-79fb-b466-fa907fa17f9e",
        "c232ab00-9414-11ec-b3c8-9f6bdeced846",
        "919108f7-52d1-4320-9bac-f847db4148a8",
        "11111111-1111-1111-1111-111111111111",
    ],
    "int4[]": ["{}", "{3,NULL,-1,20}", "[0:2]={2,3,1}"],
    "text[]": ["{b,NULL,B,ab,ä}", '{""}'],
    "numeric[]": ["{10,9.50,NaN,-1}"],
    "float8[]": ["{NaN,1e10,-0.5,Infinity}"],
    "interval[]": ['{"1 month","25 hours","1 day"}'],
    "inet[]": ["{10.0.0.1,9.0.0.0/8,::1}"],
    "jsonb[]": ['{2,10,"\\"a\\"",null}'],
    "grade[]": ["{high,low,NULL,fair}"],
}
FORMS = """
to_bin(<int4>) || to_oct(<int4>)
to_bin(<int8>) || to_oct(<int8>)
erf(<float8>) + erfc(<float8>)
gamma(<float8>)::float4
lgamma(<float8>)::float4
crc32(<bytea>) + crc32c(<bytea>)
reverse(<bytea>)
casefold(<text>) = lower(<text>)
pg_input_is_valid(<text>, 'int') OR pg_input_is_valid(<text>, 'date')
SELECT pg_input_is_valid(<text>, <type>) FROM <> ORDER BY id
uuid_extract_version(<uuid>)
uuid_extract_timestamp(<uuid>)
uuid_extract_version(uuidv4()) + uuid_extract_version(uuidv7())
uuid_extract_timestamp(uuidv7('-1 hour')) BETWEEN now() - interval '61 min' AND now() - interval '59 min'
date_add(<timestamptz>, <interval>)
date_add(<timestamptz>, <interval>, 'Europe/Vienna')
date_subtract(<timestamp>, <interval>, 'America/Sao_Paulo')
SELECT date_subtract(<timestamptz>, <interval>, <zone>) FROM <> ORDER BY id
SELECT generate_series(<timestamptz#1>, <timestamptz#1> + '2 days', '1 day', <zone>) FROM <> ORDER BY id, 1
SELECT * FROM generate_series(date '2024-03-30', '2024-04-01', '1 day', <zone!>)
<timestamptz> AT LOCAL
timezone(<timestamp>)
array_reverse(<int4[]>)
array_reverse(<text[]>)
array_sort(<int4[]>, <bool>, <bool>)
array_sort(<text[]>, <bool>)
array_sort(<numeric[]>)
array_sort(<float8[]>)
array_sort(<interval[]>)
array_sort(<inet[]>)
array_sort(<jsonb[]>)
array_sort(<grade[]>)
array_sort(array_shuffle(<text[]>))
cardinality(array_sample(<int4[]>, 2))
random(<int4>, 5) <= 5
scale(random(min => 1.25, max => 7))
random_normal(<float8>, 0)
SELECT count(DISTINCT x), min(x), max(x) FROM (SELECT random(1, 3) AS x FROM generate_series(1, 200)) s
SELECT round(avg(x)), round(stddev(x)) FROM (SELECT random_normal(9, 2) x FROM generate_series(1, 2000)) s
SELECT any_value(<text#1>), any_value(<bool#1>), any_value(<jsonb#1>) FROM <> GROUP BY id ORDER BY id
SELECT any_value(<int4> ORDER BY id DESC), any_value(<interval>) FILTER (WHERE id = 3) FROM <>
SELECT min(<bytea>), max(<bytea>) FROM <>
SELECT json_agg_strict(<text> ORDER BY id), jsonb_agg_strict(<int4> ORDER BY id) FILTER (WHERE id > 9) FROM <>
SELECT json_agg_strict(<int4>), json_object_agg_strict(id, <text>) FROM <> GROUP BY id ORDER BY id
SELECT jsonb_object_agg_unique_strict(id, <text>), json_object_agg_unique(id, 1 ORDER BY id) FROM <>
SELECT jsonb_object_agg_strict(id, <bool>), json_object_agg_unique_strict(id, <bool> ORDER BY id) FROM <>
SELECT jsonb_object_agg_unique(id % 2, id) FROM <>
SELECT json_arrayagg(<int4> ORDER BY id), json_arrayagg(<jsonb> ORDER BY id NULL ON NULL) FROM <>
SELECT json_objectagg(id: <text> ABSENT ON NULL WITH UNIQUE KEYS RETURNING jsonb) FROM <>
SELECT json_arrayagg(id), json_array(SELECT id FROM <> WHERE id = 2) FROM <> WHERE id < 0
json_array(<int4>, <text>, <int4[]>)
json_array(<int4>, <jsonb>, 'a' NULL ON NULL)
json_array() || json_object()::text
json_array('[1]' FORMAT JSON, <bool> RETURNING text)
json_object('a': <int4>, 'b' VALUE <text>)
json_object('b': <jsonb>, 1: <timestamp> ABSENT ON NULL RETURNING json)
json_object('a': 1, 'a': <int4> WITH UNIQUE)
json_object('{a,1}')
<document> IS JSON
<document> IS NOT JSON SCALAR
<document> IS JSON ARRAY OR <jsonb> IS JSON OBJECT
<document> IS JSON OBJECT WITH UNIQUE KEYS
json(<document>)
json_serialize(<document>)
json_scalar(<text>)::text || json_scalar(<float8>)::text
"""

RESULTS = {
    "to_bin(5) || to_oct(-8)": "10137777777770",
    "ARRAY[erf(0.5), erfc(0.5), gamma(5), lgamma(10)]::real[]": "{0.5204999,0.47950011,24,12.801827}",
    "ARRAY[crc32('abc'), crc32c('abc')]": "{891568578,910901175}",
    "reverse('\\x0102'::bytea) || max('\\xff'::bytea)": "\\x0201ff",
    "casefold('AB')": "ab",
    "pg_input_is_valid('1e3', 'int') OR NOT pg_input_is_valid('1e3', 'numeric(4)')": "false",
    "date_part('epoch', uuid_extract_timestamp('019535d9-3df7-79fb-b466-fa907fa17f9e'))": "1740365184.503",
    "uuid_extract_version(uuidv4()) + uuid_extract_version(uuidv7())": "11",
    "date_add('2024-03-30 12:00Z', '1 day', 'Europe/Vienna') AT TIME ZONE 'UTC'": "2024-03-31 11:00:00",
    "date_subtract('2024-03-31 11:00Z', '1 day', 'Europe/Vienna') AT TIME ZONE 'UTC'": "2024-03-30 12:00:00",
    "SELECT sum(1) FROM generate_series('2024-03-30Z', '2024-03-31 23:00Z', '1 day', 'Europe/Rome')": "3",
    "timestamp '2024-01-01' AT LOCAL AT LOCAL": "2024-01-01 00:00:00",
    "array_reverse('[0:2]={1,NULL,3}'::int[])": "[0:2]={3,NULL,1}",
    "array_sort(array_shuffle(ARRAY[9.5, NULL, 10]), true)": "{NULL,10,9.5}",
    "array_sample(ARRAY[4, 4, 4], 2) || random(3, 3) || random_normal(1, 0)::int": "{4,4,3,1}",
    "any_value(x ORDER BY id DESC) + any_value(x)": "14",
    "json_agg_strict(x)::text || jsonb_object_agg_unique_strict(id, x)::text": '[7]{"1": 7}',
    "json_arrayagg(x ORDER BY id NULL ON NULL)": "[7, null]",
    "json_object('b': 1, 'a': json_array(NULL, 'x'), 'c': NULL ABSENT ON NULL)": '{"b" : 1, "a" : ["x"]}',
    """'{"a": 1, "a": 2}' IS JSON OBJECT AND '{"a": 1, "a": 2}' IS NOT JSON WITH UNIQUE KEYS""": "true",
}
