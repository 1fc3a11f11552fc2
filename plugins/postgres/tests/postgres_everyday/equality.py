"""Equal values with different spellings. Either server may show any of them, so outputs are normalized."""

SAMPLES = {
    "numeric": ["1", "1.0", "1.00", "-2.5", "-2.50", "0", "0.000", "10", "1e1", "9.99"],
    "interval": ["1 day", "24 hours", "1 mon", "30 days", "-1 day 48 hours", "0", "1 hour"],
    "numeric[]": ["{1,2}", "{1.0,2}", "{1.00,1}", "{1,NULL}", "{1.0,NULL}", "{}"],
    "plain=jsonb": ["1", '{"a": 2.50}', '{"a":2.50}', "[]", '"1"'],
    "jsonb": ["1", "1.0", '{"a": 2}', '{"a": 2.00}', "[]", '"1"'],
    "price=numeric": ["1.50", "2.000", "3"],
}

_FOR_EACH_TYPE = """
<T> = <T>
<T> < <T>
<T> >= <T>
<T> IN (<T!>, <T!>, <T>)
<T> BETWEEN <T> AND <T>
<T> IS DISTINCT FROM <T>
nullif(<T>, <T>)
SELECT id FROM <> WHERE <T> = <T!> ORDER BY id
SELECT id FROM <> WHERE <T> <= <T!> ORDER BY id
SELECT id, <T#1> FROM <> ORDER BY 2 DESC, id LIMIT 25
SELECT count(*), min(id) FROM <> GROUP BY <T#1> ORDER BY <T#1>, 2
SELECT <T#1> = <T!>, sum(count(*)) OVER (ORDER BY <T#1>) FROM <> GROUP BY <T#1> ORDER BY 2
SELECT <T#1> IS NULL, grouping(<T#1>), count(*) FROM <> GROUP BY ROLLUP (<T#1>) ORDER BY 1, 2, 3
SELECT count(DISTINCT <T>) FROM <>
SELECT count(DISTINCT <T>), row_number() OVER () FROM <>
SELECT count(*) FROM (SELECT DISTINCT <T#1>, <T#2> FROM <>) q
SELECT DISTINCT ON (<T#1>) id FROM <> ORDER BY <T#1>, id
SELECT rank() OVER (ORDER BY <T>), count(*) OVER (PARTITION BY <T>) FROM <> ORDER BY id
SELECT a.id, b.id FROM <> a JOIN <> b ON a.<T> = b.<T> ORDER BY a.<T>, 1, 2
SELECT count(*) FROM <> a FULL JOIN <> b USING (<T>)
SELECT count(*) FROM <> a JOIN <> b ON a.id = b.id GROUP BY b.<T> ORDER BY 1
SELECT id FROM <> WHERE <T> IN (SELECT <T> FROM <> WHERE id < 3) ORDER BY id
SELECT <T> >= ALL (SELECT <T> FROM <> WHERE id < 2) FROM <> ORDER BY id
SELECT count(*) FROM (SELECT <T> FROM <> UNION SELECT <T> FROM <>) q
SELECT count(*) FROM (SELECT <T> FROM <> EXCEPT ALL SELECT <T!>) q
SELECT count(*) FROM (SELECT <T> FROM <> WHERE id < 9 INTERSECT SELECT <T> FROM <> WHERE id > 30) q
DELETE FROM <> WHERE <T> = <T!> RETURNING id
"""

_TYPES = "numeric", "interval", "numeric[]", "jsonb"
FORMS = "".join(_FOR_EACH_TYPE.replace("<T", f"<{each}") for each in _TYPES)
FORMS += """
SELECT <plain#1>, count(<plain#1>) FROM <> t GROUP BY t.<plain#1> HAVING <plain#1> <> '1' ORDER BY 1
SELECT <plain#1> -> 'a' x, jsonb_agg(<plain#1> -> 'a' ORDER BY id) FROM <> GROUP BY CUBE (x) ORDER BY 1, 2
SELECT * FROM (SELECT <plain> FROM <>) q GROUP BY 1 ORDER BY 1
SELECT (SELECT count(*) FROM <> b WHERE b.<jsonb> = a.<plain#1>) FROM <> a \
GROUP BY <plain#1> ORDER BY 1
SELECT DISTINCT <plain>, id % 2 FROM <> ORDER BY id % 2, 1
SELECT DISTINCT jsonb_array_elements(<plain> || '[1]') FROM <> ORDER BY 1
SELECT jsonb_array_elements(<plain> || '[1]'), count(*) FROM <> GROUP BY 1 ORDER BY 1
SELECT <plain>, 1 AS n FROM <> UNION SELECT '7', 2 UNION SELECT NULL, NULL ORDER BY 1, 2
SELECT <plain> FROM <> EXCEPT SELECT '1.0' ORDER BY 1
SELECT <plain> FROM <> INTERSECT ALL VALUES ('{"a": 2.50}'::jsonb), ('{"a": 2.50}'), (NULL) ORDER BY 1
SELECT <price#1>, count(*) FROM <> GROUP BY 1 ORDER BY 1
SELECT <price#1> * 2, rank() OVER (ORDER BY <price#1>) FROM <> GROUP BY <price#1> ORDER BY 1
SELECT DISTINCT <price> FROM <> ORDER BY 1
SELECT <price> FROM <> UNION SELECT <price> FROM <> ORDER BY 1
SELECT <price> FROM <> EXCEPT SELECT 2 ORDER BY 1
SELECT id, <price> FROM <> GROUP BY id ORDER BY 1
"""
