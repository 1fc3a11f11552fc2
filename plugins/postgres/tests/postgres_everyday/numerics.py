"""Exact numerics: sized, wide and unsized."""

import re

# fmt: off
SAMPLES = {
    "n=numeric": [
        "0", "0.00", "1", "1.0", "1.50", "-2.5", "0.5", "9999", "10000", "0.0001", "-0.000012345",
        "123456.789", "3", "-7", "1e15",
    ],
    "big=numeric": [
        "NaN", "1e40", "-1e-40", "0", "12345678901234567890.123456789012345678", "-999999999999999999",
        "9223372036854775807.5", "0.33333333333333333333", "1e120", "2.5e-70", "-1.10",
    ],
    "small=numeric(6,3)": ["0", "0.001", "-0.5", "2.675", "999.999", "-999.999", "12.5"],
    "p=numeric(15,2)": [
        "0", "0.01", "-0.05", "0.07", "1", "-1", "19.99", "2.5", "104949.5", "9999999999999.99",
        "-9999999999999.99",
    ],
    "full=numeric(18,6)": ["0", "999999999999.999999", "-999999999999.5", "1700000000.123456", "0.000001"],
    "money=numeric(19,4)": [
        "0", "1", "-2.5", "19.99", "0.0001", "922337203685477.5807", "-999999999999999.9999", "1234.5678",
    ],
    "w=numeric(38,10)": f"0 1 -2.5 0.0000000001 {'9' * 28}.{'9' * 10} -{'9' * 28} 12345678901.56789".split(),
    "fine=numeric(30,25)": ["0", "1", "-2.5", "1e-25", "3.1415926535897932384626433"],
    "int4": ["0", "1", "-1", "3", "7", "100", "2147483647", "-2147483648"],
    "int8": ["0", "1", "-3", "10000", "9223372036854775807", "-9223372036854775808"],
    "places=int4": ["0", "1", "2", "-1", "-3", "5", "20", "60", "-50"],
    "float8": [
        "0", "1", "2.675", "-2.5", "0.1", "0.30000000000000004", "1e-7", "123456789012345.5", "1e20",
        "-1.5e-30", "0.3333333333333333",
    ],
    "float4": ["0", "1.5", "2.675", "-0.1", "1234567", "16.125"],
    "text": ["1.50", " -2e3 ", "+.5", "5.", "", "1e", "abc", "1 2", "0e-3", "1" * 40],
}
# fmt: on

_EXACT = ["n", "big", "small", "p", "full", "money", "w", "fine"]
_PAIRS = "n,n big,big n,p p,p small,small p,int4"
_PAIRS += " int8,p full,full money,money money,p w,w p,w fine,money int4,n w,big"
_SCALARS = """
-X
abs(X)
sign(X)
round(X)
trunc(X)
floor(X)
ceil(X)
round(X, 2)
trunc(X, 1)
round(X, <places>)
trunc(X, <places>)
X::text || 'x'
X::int4
X::int8
X::float8
X::float4
X::numeric
X::numeric(1000,15)
nullif(X, 'NaN')::numeric(10,2)
nullif(X, 'NaN')::numeric(25,3)
X * 1.10 + 1
round(X / 7 * 100, 2)
1 / X / 3
coalesce(X, 0)
X > 0.5
X <= 19.990000000000000000001
X = 1
X * 2 >= 5
X / 3 < 0.333333
X IN (1, -2.5, 0.00001, 1e30)
X BETWEEN -2.5 AND 1e20
X < <float8>
X + <float8>
coalesce(X, <float8>)
SELECT min(X) = max(X), count(DISTINCT X) FROM <>
SELECT id FROM <> ORDER BY X / 3, X DESC, id
SELECT count(*) FROM <> GROUP BY round(X / 3, 1) ORDER BY 1
SELECT id, lag(X, 1, 0) OVER (ORDER BY id) FROM <> ORDER BY id
SELECT sum(CASE WHEN id % 3 = 0 THEN X ELSE 0 END), avg(coalesce(X, 0.5)) FROM <> \
    GROUP BY ROLLUP (id % 6) ORDER BY id % 6
UPDATE <> SET <n#1> = X / 3, <big#1> = X WHERE id < 20 RETURNING <n#1>, <big#1>
UPDATE <> SET <money#1> = nullif(X, 'NaN') / 7 WHERE id = 3 RETURNING <money#1>
UPDATE <> SET <p#1> = <p#1> + nullif(X, 'NaN') WHERE id = 5 RETURNING <p#1>
"""
_BINARY = """
X + Y
X - Y
X * Y
X / Y
X % Y
X = Y
X < Y
X IS DISTINCT FROM Y
nullif(X, Y)
greatest(X, Y)
least(X, Y, 1.000)
CASE WHEN X > 0 THEN X ELSE Y END
SELECT X / nullif(Y, 0), X * Y, X - Y FROM <> ORDER BY id
SELECT sum(X / nullif(Y, 0)) FROM <>
SELECT id, X FROM <> UNION ALL SELECT -id - 1, Y FROM <> ORDER BY 1
SELECT count(*) FROM <> a JOIN <> b ON a.X = b.Y
SELECT count(*) FROM <> WHERE X IN (SELECT Y FROM <>)
"""
_AGGREGATES = """
SELECT sum(X), avg(X), variance(X), var_pop(X), stddev(X), stddev_pop(X) FROM <>
SELECT sum(X), avg(X), var_samp(X), stddev_pop(X) FROM <> WHERE id = 7
SELECT sum(X), avg(X), stddev(X) FROM <> WHERE id < 0
SELECT sum(X), avg(X), stddev_samp(X) FROM <> GROUP BY id % 35 ORDER BY id % 35
SELECT sum(X) FILTER (WHERE id > 20), avg(X) FILTER (WHERE id < 9) FROM <> GROUP BY id % 4 ORDER BY id % 4
SELECT sum(DISTINCT X), avg(DISTINCT X), variance(DISTINCT X) FROM <>
SELECT sum(X) OVER w, avg(X) OVER w, stddev(X) OVER w FROM <> WINDOW w AS (ORDER BY id ROWS 2 \
    PRECEDING) ORDER BY id
SELECT sum(a.X), avg(b.X) FROM <> a JOIN <> b ON a.id = b.id / 2 GROUP BY a.id % 5 ORDER BY a.id % 5
SELECT id FROM <> a WHERE X < (SELECT 0.2 * avg(X) FROM <> b WHERE b.id = a.id) ORDER BY id
SELECT id % 9 FROM <> GROUP BY 1 HAVING sum(X) > 3 ORDER BY avg(X), 1
SELECT 100.0 * sum(X) / nullif(sum(sum(X)) OVER (), 0) FROM <> GROUP BY id % 3 ORDER BY id % 3
"""
_OTHERS = """
<float8>::numeric
<float4>::numeric
<float8>::numeric(12,2)
<float8>::numeric(30,4)
round(<float8>::numeric, 2)
<text>::numeric
<text>::numeric(8,1)
<text>::numeric(24,1)
<int8>::numeric * 10
<int4>::numeric / 3
round(<int8>, -1)
mod(<n>, 0.7)
<full> * 1000
<small> + 123456789012345678901234567890.5
SELECT sum(<p!>), avg(<n!>), avg(<int4!>), var_pop(<money!>), sum(<int8!>)
SELECT sum(<p> * (1 - <small>) * (1 + <small>)) FROM <>
SELECT * FROM (VALUES (1), (2.50), (<n!>), (NULL)) AS v
SELECT count(*) OVER (ORDER BY <n> RANGE 1.5 PRECEDING), count(*) OVER (ORDER BY <money> RANGE \
    1 PRECEDING) FROM <> ORDER BY id
SELECT percentile_cont(0.5) WITHIN GROUP (ORDER BY <n>), percentile_disc(0.5) WITHIN GROUP \
    (ORDER BY <money>) FROM <>
SELECT round(corr(<n>, <money>)::numeric, 6) FROM <>
WITH RECURSIVE r(i, x) AS (SELECT 1, 100.0 UNION ALL SELECT i + 1, x * 1.05 FROM r WHERE i < \
    30) SELECT x FROM r ORDER BY i
INSERT INTO <> (id, <n#1>, <money#1>, <w#1>) VALUES (100, 1.500, 1.23455, <float8!>), (101, \
    <big!>, <n!>, '7') RETURNING *
INSERT INTO <> (id, <n#1>, <money#1>, <int8#1>) SELECT id + 100, <p>, <small> / 3, <n> FROM <> RETURNING *
"""

_PLACED = [
    *((_SCALARS, x, x) for x in _EXACT),
    *((_BINARY, *pair.split(",")) for pair in _PAIRS.split()),
    *((_AGGREGATES, x, x) for x in (*_EXACT, "int4", "int8")),
]
FORMS = _OTHERS + "".join(re.sub(r"\bY", f"<{y}>", forms.replace("X", f"<{x}>")) for forms, x, y in _PLACED)
