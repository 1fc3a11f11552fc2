-- A generated query for which DuckDB's optimizers produce an invalid plan.
WITH w1 AS NOT MATERIALIZED (SELECT t2.s AS c0, t2.id AS c1 FROM kinds AS t2 WHERE (t2.s <= CAST(NULL AS
text))) SELECT count(t3.c0) AS c0, t4.c0 AS c1, greatest(0, (t3.c1 / 2)) AS c2 FROM w1 AS t3 JOIN w1 AS t4 ON
t3.c0 = t4.c0 AND (t3.c1 = 7) WHERE (t4.c0 = '') AND t3.c0 > (SELECT substr(t15.c0, 1, 1) FROM ((SELECT t8.c0
AS c0, t7.f AS c1, (CASE WHEN (CAST(0.25 AS float8) = t7.f) THEN CAST(0 AS float8) END) AS c2 FROM facts AS t7
JOIN w1 AS t8 ON t7.id < t8.c1 LEFT JOIN w1 AS t9 ON t7.s = t9.c0) EXCEPT (SELECT 'a' AS c0, CAST(t12.c1 AS
float8) AS c1, CAST(1 AS float8) AS c2 FROM w1 AS t12)) AS t15 JOIN (SELECT max((t16.ts + t16.span)) AS c0,
dense_rank() OVER (PARTITION BY (t16.n + t16.n) ORDER BY (CASE WHEN (max((t16.ts + t16.span)) IS DISTINCT FROM
CAST('2024-02-29 23:59:59' AS timestamp)) THEN (CASE WHEN TRUE THEN max((t16.ts + t16.span)) ELSE max((t16.ts
+ t16.span)) END) ELSE date_trunc('month', max((t16.ts + t16.span))) END)) AS c1 FROM pairs AS t16 GROUP BY
GROUPING SETS (t16.n, ())) AS t19 ON TRUE WHERE t19.c1 = t3.c1 AND t19.c0 IN (SELECT
CAST('2024-01-31 12:30:00' AS timestamp) AS c0 FROM hosts AS t20 LEFT JOIN kinds AS t21 ON t20.id < t21.k
WHERE t21.k = t19.c1 HAVING ((CASE WHEN FALSE THEN count(DISTINCT masklen(t20.ip)) END) IS NULL)) ORDER BY 1
LIMIT 1) GROUP BY t4.c0, greatest(0, (t3.c1 / 2)) HAVING ((t4.c0 IS NULL) OR (count(t3.c0) IN (4,
count(DISTINCT (t3.c1 - 1)))));
