"""Operands of different types, wherever the store's implicit conversion could replace PostgreSQL's."""

from itertools import permutations

SETUP = ["CREATE TYPE size AS ENUM ('small', 'medium', 'large')"]

_TIMES = ["2013-07-01", "2013-07-01 04:00", "2013-06-30 20:00"]
SAMPLES = {
    "date": ["2013-07-01", "2013-06-30"],
    "timestamp": _TIMES,
    "timestamptz": _TIMES,
    "int": ["1", "3", "16777217"],
    "real": ["1", "0.1", "2.5", "16777216"],
    "float8": ["1", "0.1", "2.5", "16777217"],
    "numeric(12,2)": ["1", "0.1", "2.5", "16777217"],
    "numeric(38,20)": ["1", "0.1", "2.5", "1.00000000000000000001"],
    "numeric": ["1.0", "0.100", "2.5", "1.00000000000000000001"],
    "inet": ["10.0.0.0/8", "10.0.0.1/8", "10.0.0.1"],
    "cidr": ["10.0.0.0/8", "10.0.0.1"],
    "char(3)": ["a", "b"],
    "varchar": ["a", "a ", "b  "],
    "text": ["a", "a ", "b  "],
    "size": ["small", "medium", "large"],
    "jsonb": ["1", "1.0", "9", "10", '"a"'],
    "date[]": ["{2013-07-01}", "{2013-06-30}"],
    "timestamp[]": ["{2013-07-01}", "{2013-07-01 04:00}"],
    "timestamptz[]": ["{2013-07-01}", "{2013-06-30 20:00}"],
    "int[]": ["{1}", "{3,16777217}"],
    "real[]": ["{1,0.1}", "{16777216}"],
    "float8[]": ["{1,0.1}", "{2.5}"],
    "numeric[]": ["{1.0}", "{0.1,2.5,1.00000000000000000001}"],
    "inet[]": ["{10.0.0.0/8}", "{10.0.0.1/8}"],
    "cidr[]": ["{10.0.0.0/8}", "{10.0.0.1}"],
    "varchar[]": ['{"a "}', "{b}"],
}

_COMPARISONS = """
SELECT <A> = <B>, <A> < <B>, <A> IN (<B>, <B>), CASE <A> WHEN <B> THEN 1 END FROM <> ORDER BY id
SELECT count(*) FROM <> WHERE <A> IN (SELECT <B> FROM <>)
SELECT <A> >= ALL (SELECT <B> FROM <> b WHERE b.id = a.id) FROM <> a ORDER BY id
SELECT count(*) FROM <> WHERE (<A>, id % 2) IN (SELECT <B>, id % 2 FROM <>)
SELECT (<A>, id) < (<B>, 20), (<A>, 1) IN ((<B>, 1), (<B>, 1)) FROM <> ORDER BY id
SELECT count(*) FROM <> a JOIN <> b ON a.<A> = b.<B>
SELECT x::text FROM (SELECT id i, <A> x FROM <>) a JOIN (SELECT id j, <B> x FROM <>) b USING (x) ORDER BY i, j
UPDATE <> a SET <A#1> = b.<B> FROM <> b WHERE a.id = b.id AND a.<A> >= b.<B> RETURNING a.id, a.<A#1>
"""
_CONVERSIONS = """
SELECT id, <A> FROM <> UNION ALL SELECT id + 50, <B> FROM <> ORDER BY 1
SELECT count(*) FROM (SELECT <A> FROM <> INTERSECT SELECT <B> FROM <>) q
SELECT * FROM (VALUES (1, <A!>), (2, <B!>)) v ORDER BY 1
SELECT CASE WHEN id < 20 THEN <A> ELSE <B> END, lag(<A>, 20, <B>) OVER (ORDER BY id) FROM <> ORDER BY id
INSERT INTO <> (id, <A#1>) SELECT id + 20, <B> FROM <> \
ON CONFLICT (id) DO UPDATE SET <A#1> = of__mixed.<B> RETURNING id, <A#1>
"""
_RESULTS = """
SELECT nullif(<A>, <B>) FROM <> ORDER BY id
SELECT * FROM (SELECT id, <A> x FROM <>) a NATURAL FULL JOIN (SELECT id, <B> x FROM <>) b ORDER BY a.id, b.id
"""
_RECURSION = """
WITH RECURSIVE r(n, x) AS (SELECT 0, <A!> UNION ALL SELECT n + 1, <B> FROM r JOIN <> ON id = n AND n < 5) \
SELECT * FROM r ORDER BY n
"""
_QUANTIFIERS = """
SELECT <A> = ANY (<B!>), <A> < ANY (<B>), <A> = ANY (<B>) FROM <> ORDER BY id
"""


def _forms(templates, pairs):
    return "".join(templates.replace("<A", f"<{a}").replace("<B", f"<{b}") for a, b in pairs)


def _pairs(*groups):
    return [pair for group in groups for pair in permutations(group.split(), 2)]


_SCALARS = _pairs(
    "date timestamp timestamptz", "int real float8 numeric(12,2) numeric(38,20) numeric", "inet cidr"
)
_STRINGS = _pairs("char(3) varchar text")
ELEMENTS = [(a, f"{b}[]") for a, b in _SCALARS + _STRINGS if f"{b}[]" in SAMPLES]
FORMS = (
    _forms(_COMPARISONS, [*_SCALARS, *_STRINGS, ("size", "size"), ("jsonb", "jsonb")])
    + _forms(_CONVERSIONS, _SCALARS + _pairs("date[] timestamptz[]", "int[] numeric[]"))
    + _forms(_RESULTS, _SCALARS)
    + _forms(_RECURSION, [("timestamptz", "date"), ("numeric", "int"), ("real", "numeric"), ("inet", "cidr")])
    + _forms(_QUANTIFIERS, ELEMENTS)
)
