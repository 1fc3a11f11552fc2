"""Arrays, set-returning functions, and the aggregates that take or return arrays."""

from itertools import product

_TYPES = {
    "int2": (["1", "-32768"], ["{}", "{1,2}", "{-32768,NULL,32767}"]),
    "int4": (
        ["0", "1", "2", "-1", "3", "5"],
        [
            "{}",
            "{1}",
            "{1,2,3}",
            "{3,NULL,1,1}",
            "{NULL}",
            " { -1 , 2147483647 } ",
            "[0:2]={1,2,3}",
            "[-2:-1]={2,5}",
        ],
    ),
    "int8": (["1", "9223372036854775807"], ["{}", "{1,-9223372036854775808}", "{9223372036854775807,NULL}"]),
    "numeric": (["1.5", "2.00", "-0.001"], ["{}", "{1.50,2}", "{1.5,3}", "{-0.001,NULL,1e20}", "{2.5,NaN}"]),
    "numeric(6,2)": (["1.5", "2.005"], ["{}", "{1.5,2.005}", "{-9999.99,NULL}"]),
    "float4": (["0.1", "NaN"], ["{}", "{0.1,1e10}", "{NaN,-1.5,NULL}"]),
    "float8": (["0", "NaN", "2.5"], ["{}", "{-0,2.5}", "{NaN,NULL}", "{-Infinity,1e100}", "{-1.5,0.1}"]),
    "bool": (["t", "f"], ["{}", "{t}", "{no,NULL,true}"]),
    "text": (
        ["a", "", "b c", "NULL", "é", "ab"],
        ["{}", "{a}", "{a,ab}", '{"",a}', '{"b c",NULL,"NULL"}', r'{"\"\\","{,}",é}', "{\1,a\1\2}"],
    ),
    "varchar(3)": (["a", "abc"], ["{}", "{a,abc}", '{"ab   ",NULL}']),
    "char(3)": (["a", "abc"], ["{}", "{a,abc}", "{ab,NULL}"]),
    "bytea": ([r"\x0001", ""], ["{}", r'{"\\x0001",""}', r'{"\\x00",NULL,abc}']),
    "date": (["2024-02-29", "0001-01-01"], ["{}", "{2024-02-29,NULL}", "{0001-01-01,9999-12-31}"]),
    "time": (["12:00", "00:00:00.5"], ["{}", "{12:00,NULL}", "{00:00:00.5,24:00}"]),
    "timestamp": (["2024-01-01 10:00"], ["{}", '{"2024-01-01 10:00",NULL}', "{1960-01-01T00:00:00.25}"]),
    "timestamptz": (["2024-01-01 08:00Z"], ["{}", '{"2024-01-01 10:00+02",NULL}', "{1999-12-31}"]),
    "interval": (["24:00", "-1 mon"], ["{}", '{"1 day",NULL}', '{"-30 days",01:00,"1 year"}']),
    "inet": (["10.0.0.1", "::1"], ["{}", "{10.0.0.1,NULL}", "{::1,10.0.0.0/8}"]),
    "uuid": (["A" * 32, "0" * 32], ["{}", f"{{{'A' * 32},NULL}}", f"{{{'0' * 32}}}"]),
    "jsonb": (["1", '{"a": []}'], ["{}", '{1.0,NULL,"null"}', r'{"{\"a\":[]}",true}']),
    "array_size": (["s", "l"], ["{}", "{l,NULL}", "{s,m,l}", "{m}"]),
}
SETUP = ["CREATE TYPE array_size AS ENUM ('s', 'm', 'l')"]
SAMPLES = {
    **{name: elements for name, (elements, _) in _TYPES.items()},
    **{f"{name}[]": arrays for name, (_, arrays) in _TYPES.items()},
    "literal=text": [
        "{1, 2}",
        "{1,,2}",
        "{a}",
        "1",
        "{1",
        "[2:3]={1,0}",
        "[1:3]={1}",
        "{99999999999}",
        "{null}",
    ],
    "finite=float8[]": ["{-0,2.5}", "{NaN,NULL}", "{1e100}", "{-1.5,0.1}"],
    "list=text": ["", "a", "a,b,,a", ",", "aé"],
    "separator=text": ["", ",", "a", ",,"],
    "patterns=text[]": ["{}", "{a%,%C}", "{_,NULL}", "{^a,b$}"],
}

_OF_EVERY_TYPE = """
<T[]>
<T[]>::text
<T[]>::text[]::T[]
ARRAY[<T>, <T>, NULL]
<T[]>[<int4>]
<T> || <T[]> || <T[]>[<int4>:] || <T>
ARRAY[<T[]> = <T[]>, <T[]> < <T[]>, <T[]> @> <T[]>, <T[]> && <T[]>]
ARRAY[<T> = ANY(<T[]>), <T> <> ALL(<T[]>), <T> < ANY(<T[]>), <T> >= ALL(<T[]>)]
array_remove(<T[]>, <T>)
array_position(<T[]>, <T>)
array_to_string(<T[]>, '|', <text>)
SELECT array_agg(<T> ORDER BY id DESC), array_agg(DISTINCT <T>), mode() WITHIN GROUP (ORDER BY <T>) FROM <>
SELECT id, x, n FROM <>, unnest(<T[]>) WITH ORDINALITY AS u(x, n) ORDER BY id, n
SELECT <T[]#1>, count(*) FROM <> GROUP BY 1 ORDER BY 1
UPDATE <> SET <T[]#1>[<int4!>] = <T>, <T[]#2> = <T[]> || <T!> RETURNING id, <T[]#1>, <T[]#2>
"""
_NUMBERS = ("int4", "int8", "numeric", "numeric(6,2)", "float8")

FORMS = r"""
<literal>::int4[]
<literal>::bool[]
<literal>::numeric[]
<text[]>::varchar(1)[]
<text[]>::char(2)[]
<timestamp[]>::date[]
<timestamp[]>::timestamp(0)[]
<bool[]>::int4[]
ARRAY[<int4>, <numeric>, 1.50]
ARRAY[<int2>, <float8>]
ARRAY[<int4> + 1, '7']::text[]
ARRAY[<int4>, <text>]::text[]
ARRAY[<int2>] || <int2[]>
nullif(<char(3)[]>, '{}')
ARRAY[]::int4[] || <int8>
<int4[]>[<int4>:<int4>]
<int4[]>[:<int4>]
<int4[]>[<numeric>]
<int4>[1]
<int4[]> || <numeric[]>
<int4[]> || '{7}'
<int4[]> || <text>
<text[]> <@ <text[]>
<text[]> @> '{a}'
<int4[]> IN ('{1}', '{}', <int4[]>)
<int4[]> IS DISTINCT FROM <int4[]>
coalesce(<int4[]>, '{}')
nullif(<text[]>, '{}')
greatest(<int4[]>, <int4[]>)
CASE WHEN <bool> THEN <int4[]> ELSE ARRAY[<int8>] END
'a' = ANY(<varchar(3)[]>)
1.5 = ANY(<numeric[]>)
<numeric> = ANY(<int4[]>)
<int4> = ANY(<numeric[]>)
<int4> > ALL(<float8[]>)
<numeric> = ANY(<float8[]>)
<float4> <= ALL(<numeric[]>)
<numeric> <> ANY(<numeric[]>)
<interval> = ALL(<interval[]>)
<date> < ANY(<timestamp[]>)
<int4> + ANY(<int4[]>)
<text> LIKE ANY(<patterns>)
<text> NOT ILIKE ALL(<patterns>)
<text> ~ ANY(<patterns>)
<text> LIKE ANY(ARRAY['a%', '%c'])
<text> = ANY(string_to_array(<list>, ','))
ARRAY[cardinality(<int4[]>), array_ndims(<int4[]>), array_length(<int4[]>, <int4>)]
ARRAY[array_lower(<int4[]>, 1), array_upper(<int4[]>, 1)]
array_dims(<int4[]>)
array_append(<int4[]>, <int4>)
array_prepend(<int4>, <int4[]>)
array_cat(<int4[]>, <int4[]>)
array_position(<int4[]>, <int4>, <int4>)
array_positions(<int4[]>, <int4>)
array_replace(<int4[]>, <int4>, <int4>)
array_replace(<jsonb[]>, <jsonb>, <jsonb>)
array_fill(<text>, ARRAY[<int4>])
array_fill(<int4>, '{2}', ARRAY[<int4>])
trim_array(<int4[]>, <int4>)
array_to_string(<text[]>, <separator>)
string_to_array(<list>, <separator>)
string_to_array(<list>, <separator>, <text>)
ARRAY(SELECT x FROM unnest(<text[]>) x ORDER BY x DESC)
ARRAY(SELECT x::text FROM unnest(<int4[]>) x WHERE x > 0)
ARRAY(SELECT <int4>)
ARRAY(SELECT generate_subscripts(<int4[]>, 1, <bool>))
(SELECT string_agg(x, '-') FROM unnest(<text[]>) x)
SELECT id FROM <> WHERE id = ANY(ARRAY(SELECT <int4> FROM <>)) ORDER BY id
SELECT id FROM <> WHERE <text> LIKE ANY(SELECT unnest(<patterns!>)) ORDER BY id
SELECT min(<int4[]>), max(<text[]>), count(DISTINCT <numeric[]>) FROM <>
SELECT <int4[]> FROM <> UNION SELECT <int8[]> FROM <> ORDER BY 1
SELECT a.id, count(*) FROM <> a JOIN <> b ON b.id = ANY(a.<int4[]>) GROUP BY 1 ORDER BY 1
SELECT array_agg(id ORDER BY id) FILTER (WHERE id < <int4!>) FROM <>
SELECT array_agg(DISTINCT id % 3 ORDER BY id % 3 DESC) FROM <>
SELECT array_agg(DISTINCT <text> ORDER BY id) FROM <>
SELECT array_agg(<int4>) OVER (ORDER BY id ROWS 2 PRECEDING) FROM <> ORDER BY id
SELECT (array_agg(<text> ORDER BY id))[2] FROM <> GROUP BY id % 3 ORDER BY id % 3
SELECT * FROM unnest(<int4[]!>, <text[]!>) WITH ORDINALITY
SELECT unnest(<int2[]!>)::int4 * 2, upper(unnest(<varchar(3)[]!>)), generate_series(1, <int4!>)
SELECT id, x FROM <> LEFT JOIN LATERAL unnest(<text[]>) x ON true ORDER BY 1, 2
SELECT unnest(<text[]>) AS tag, count(*) FROM <> GROUP BY tag ORDER BY 1
SELECT unnest(<int4[]#1>) % 2, count(*) FROM <> GROUP BY unnest(<int4[]#1>) % 2 ORDER BY 1
SELECT id % 2, unnest(array_agg(DISTINCT <int4>)) FROM <> GROUP BY 1 ORDER BY 1, 2
SELECT DISTINCT unnest(<text[]>) FROM <> ORDER BY 1
SELECT DISTINCT unnest(<numeric(6,2)[]>) FROM <> ORDER BY 1
SELECT unnest(<array_size[]>) FROM <> ORDER BY 1
SELECT generate_series(1, generate_series(1, <int4!>)) ORDER BY 1
SELECT id FROM <> WHERE unnest(<int4[]>) = 1
SELECT generate_series(<int4!>, <int4!>, <int4!>)
SELECT * FROM generate_series(<int4!>, <int4!>, <int4!>)
SELECT * FROM generate_series(<numeric!>, <int4!>, <numeric(6,2)!>) WITH ORDINALITY
SELECT id, n FROM <>, generate_subscripts(<int4[]>, <int4>) n ORDER BY 1, 2
SELECT * FROM string_to_table(<list!>, <separator!>, <text!>)
SELECT mode() WITHIN GROUP (ORDER BY <int4> DESC) FILTER (WHERE id > 9) FROM <> GROUP BY id % 7 ORDER BY 1
SELECT percentile_cont(ARRAY[0.25, NULL, 1]) WITHIN GROUP (ORDER BY id) FROM <> WHERE id < <int4!>
SELECT percentile_disc('{0,0.5}'::float8[]) WITHIN GROUP (ORDER BY <text>) FROM <>
SELECT bit_xor(<int4>), bit_xor(<int8>), regr_count(<int4>, id) FROM <>
SELECT regr_avgx(id, <int4>), regr_avgy(id, <int4>), regr_r2(<int4>, id) FROM <> WHERE id / 2 = <int4!>
SELECT regr_sxx(id, <int4>), regr_sxy(id, <int4>), regr_syy(id, <int4>) FROM <> WHERE id / 2 = <int4!>
INSERT INTO <> (id, <text#1>) SELECT * FROM UNNEST(('{50,51,52}')::int[], <text[]!>) RETURNING id, <text#1>
INSERT INTO <> (id, <varchar(3)[]#1>) VALUES (50, <text[]!>) RETURNING <varchar(3)[]#1>
INSERT INTO <> (id, <numeric(6,2)[]#1>) VALUES (50, ARRAY[<numeric!>, 1]) RETURNING <numeric(6,2)[]#1>
INSERT INTO <> (id) VALUES (1) ON CONFLICT (id) DO UPDATE SET <int4[]#1>[2] = excluded.id RETURNING <int4[]#1>
UPDATE <> SET <int4[]#1>[2:3] = <int4[]!>, <int4[]#1>[6] = 6 RETURNING id, <int4[]#1>
UPDATE <> SET <int4[]#1>[:2] = '{7,8,9}' WHERE id = <int4!> RETURNING <int4[]#1>
UPDATE <> SET <int4[]#1> = <text[]>
UPDATE <> SET <text[]#1> = ARRAY(SELECT DISTINCT unnest(<text[]> || <text[]>) ORDER BY 1) RETURNING <text[]#1>
INSERT INTO <> (id) VALUES (50 + generate_series(1, <int4!>)) RETURNING id
SELECT CASE WHEN id = 1 THEN unnest(<text[]>) END FROM <>
UPDATE <> SET id = unnest(<int4[]>)
DELETE FROM <> WHERE <text!> = ANY(<text[]>) RETURNING id
"""
FORMS += "".join(f"<{old}[]>::{new}[]\n" for old, new in product(_NUMBERS, repeat=2) if old != new)
FORMS = FORMS.replace("<float8[]>::numeric", "<finite>::numeric")  # A numeric cannot be infinite.
# NaN and an overflow raise errors of different classes, so several rows could report either.
FORMS = FORMS.replace("<numeric[]>::int", "<numeric[]!>::int")
FORMS += "".join(_OF_EVERY_TYPE.replace("<T", f"<{x}").replace("::T", f"::{x}") for x in _TYPES)
