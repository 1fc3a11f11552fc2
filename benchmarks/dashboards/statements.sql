-- Statements in the shapes that BI tools generate, reporting queries and lookups. Each follows one comment with its name.
-- `load.constants` supplies the values in braces.

-- Metabase: line, orders by month with a date filter
SELECT DATE_TRUNC('month', "public"."orders"."created_at") AS "created_at", COUNT(*) AS "count", SUM("public"."orders"."total") AS "sum" FROM "public"."orders" WHERE ("public"."orders"."created_at" >= timestamp with time zone '{start}.000Z') AND ("public"."orders"."created_at" < timestamp with time zone '{end}.000Z') GROUP BY DATE_TRUNC('month', "public"."orders"."created_at") ORDER BY DATE_TRUNC('month', "public"."orders"."created_at") ASC;

-- Metabase: bar, weeks from Sunday with a relative date filter
SELECT (DATE_TRUNC('week', ("public"."orders"."created_at" + INTERVAL '1 day')) + INTERVAL '-1 day') AS "created_at", count(distinct "public"."orders"."customer_id") AS "count" FROM "public"."orders" WHERE ("public"."orders"."created_at" >= DATE_TRUNC('day', (NOW() + INTERVAL '-{days} day'))) AND ("public"."orders"."created_at" < CAST(CAST(NOW() AS date) AS timestamptz)) GROUP BY (DATE_TRUNC('week', ("public"."orders"."created_at" + INTERVAL '1 day')) + INTERVAL '-1 day') ORDER BY (DATE_TRUNC('week', ("public"."orders"."created_at" + INTERVAL '1 day')) + INTERVAL '-1 day') ASC;

-- Metabase: pie, by a column reached through a foreign key
SELECT "customers__via__customer_id"."country" AS "customers__via__customer_id__country", AVG("public"."orders"."total") AS "avg" FROM "public"."orders" LEFT JOIN (SELECT "public"."customers"."id" AS "id", "public"."customers"."name" AS "name", "public"."customers"."country" AS "country", "public"."customers"."segment" AS "segment" FROM "public"."customers") AS "customers__via__customer_id" ON "public"."orders"."customer_id" = "customers__via__customer_id"."id" WHERE "public"."orders"."created_at" >= '{start}Z' AND "public"."orders"."created_at" < '{end}Z' AND (("customers__via__customer_id"."segment" <> '{segment}') OR ("customers__via__customer_id"."segment" IS NULL)) GROUP BY "customers__via__customer_id"."country" ORDER BY "customers__via__customer_id"."country" ASC;

-- Metabase: histogram with automatic bins
SELECT FLOOR(("public"."orders"."total" / {width}.0)) * {width}.0 AS "total", COUNT(*) AS "count" FROM "public"."orders" WHERE "public"."orders"."created_at" >= '{start}Z' AND "public"."orders"."created_at" < '{end}Z' GROUP BY FLOOR(("public"."orders"."total" / {width}.0)) * {width}.0 ORDER BY FLOOR(("public"."orders"."total" / {width}.0)) * {width}.0 ASC;

-- Metabase: bar of a custom column and a share
SELECT "source"."size" AS "size", CAST(SUM(CASE WHEN "source"."status" = 'returned' THEN 1 ELSE 0.0 END) AS DOUBLE PRECISION) / NULLIF(CAST(COUNT(*) AS DOUBLE PRECISION), 0.0) AS "returns" FROM (SELECT "public"."orders"."status" AS "status", CASE WHEN "public"."orders"."total" > {amount} THEN 'large' ELSE 'small' END AS "size" FROM "public"."orders" WHERE "public"."orders"."created_at" >= '{start}Z' AND "public"."orders"."created_at" < '{end}Z') AS "source" GROUP BY "source"."size" ORDER BY "source"."size" ASC;

-- Metabase: area, cumulative sum
SELECT "source"."created_at" AS "created_at", SUM(SUM("source"."total")) OVER (ORDER BY "source"."created_at" ASC ROWS UNBOUNDED PRECEDING) AS "sum" FROM (SELECT DATE_TRUNC('month', "public"."orders"."created_at") AS "created_at", "public"."orders"."total" AS "total" FROM "public"."orders" WHERE "public"."orders"."created_at" >= '{start}Z' AND "public"."orders"."created_at" < '{end}Z') AS "source" GROUP BY "source"."created_at" ORDER BY "source"."created_at" ASC;

-- Metabase: bar, median with a relative date filter
SELECT "public"."orders"."channel" AS "channel", PERCENTILE_CONT(0.5) within group (order by "public"."orders"."total") AS "median" FROM "public"."orders" WHERE "public"."orders"."created_at" >= DATE_TRUNC('day', (NOW() + INTERVAL '-{days} day')) GROUP BY "public"."orders"."channel" ORDER BY "public"."orders"."channel" ASC;

-- Metabase: distribution of a summary (two stages)
SELECT "source"."count" AS "count", COUNT(*) AS "count_2" FROM (SELECT "public"."orders"."customer_id" AS "customer_id", COUNT(*) AS "count" FROM "public"."orders" WHERE "public"."orders"."created_at" >= '{start}Z' AND "public"."orders"."created_at" < '{end}Z' GROUP BY "public"."orders"."customer_id" ORDER BY "public"."orders"."customer_id" ASC) AS "source" WHERE "source"."count" > {few} GROUP BY "source"."count" ORDER BY "source"."count" ASC;

-- Metabase: bar of an unfolded JSON field
SELECT ("public"."events"."props"#>> (array['device', 'os']::text[]))::text AS "props → device → os", SUM(("public"."events"."props"#>> (array['value']::text[]))::decimal) AS "sum" FROM "public"."events" WHERE "public"."events"."at" >= '{start}Z' AND "public"."events"."at" < '{end}Z' GROUP BY "props → device → os" ORDER BY "props → device → os" ASC;

-- Metabase: values of a filter widget, with search
SELECT "public"."customers"."name" AS "name" FROM "public"."customers" WHERE ("public"."customers"."name" IS NOT NULL) AND (LOWER("public"."customers"."name") LIKE '%er {number}%') GROUP BY "public"."customers"."name" ORDER BY "public"."customers"."name" ASC LIMIT 1000;

-- Metabase: X-ray, summary statistics
SELECT MIN("public"."orders"."total") AS "min", MAX("public"."orders"."total") AS "max", AVG("public"."orders"."total") AS "avg", stddev_pop("public"."orders"."total") AS "stddev" FROM "public"."orders" WHERE "public"."orders"."created_at" >= '{start}Z' AND "public"."orders"."created_at" < '{end}Z';

-- Metabase: pivot table with subtotals
SELECT "public"."orders"."status" AS "status", "public"."orders"."channel" AS "channel", GROUPING("public"."orders"."channel", "public"."orders"."status") AS "pivot-grouping", SUM("public"."orders"."total") AS "sum" FROM "public"."orders" WHERE "public"."orders"."created_at" >= '{start}Z' AND "public"."orders"."created_at" < '{end}Z' GROUP BY GROUPING SETS (("public"."orders"."status", "public"."orders"."channel"), ("public"."orders"."status"), ("public"."orders"."channel"), ()) ORDER BY 3, 1, 2;

-- Superset: time series by day
SELECT DATE_TRUNC('day', created_at) AS created_at, status AS status, sum(total) AS "SUM(total)" FROM public.orders WHERE created_at >= TO_TIMESTAMP('{start}.000000', 'YYYY-MM-DD HH24:MI:SS.US') AND created_at < TO_TIMESTAMP('{end}.000000', 'YYYY-MM-DD HH24:MI:SS.US') AND channel IN ('web', '{channel}') GROUP BY DATE_TRUNC('day', created_at), status ORDER BY "SUM(total)" DESC LIMIT 10000;

-- Superset: time series with a series limit
SELECT DATE_TRUNC('month', created_at) AS created_at, customer_id AS customer_id, sum(total) AS "SUM(total)" FROM public.orders JOIN (SELECT customer_id AS customer_id__, sum(total) AS mme_inner__ FROM public.orders WHERE created_at >= TO_TIMESTAMP('{start}.000000', 'YYYY-MM-DD HH24:MI:SS.US') AND created_at < TO_TIMESTAMP('{end}.000000', 'YYYY-MM-DD HH24:MI:SS.US') GROUP BY customer_id ORDER BY mme_inner__ DESC LIMIT 5) AS series_limit ON customer_id = customer_id__ WHERE created_at >= TO_TIMESTAMP('{start}.000000', 'YYYY-MM-DD HH24:MI:SS.US') AND created_at < TO_TIMESTAMP('{end}.000000', 'YYYY-MM-DD HH24:MI:SS.US') GROUP BY DATE_TRUNC('month', created_at), customer_id ORDER BY "SUM(total)" DESC LIMIT 10000;

-- Superset: bar on a virtual dataset that joins
SELECT category AS category, sum(revenue) AS "SUM(revenue)" FROM (SELECT o.created_at, o.status, p.category, i.quantity * i.price AS revenue FROM order_items i JOIN orders o ON o.id = i.order_id JOIN products p ON p.id = i.product_id) AS virtual_table WHERE status NOT IN ('{status}') AND created_at >= '{start}Z' AND created_at < '{end}Z' GROUP BY category ORDER BY "SUM(revenue)" DESC LIMIT 100;

-- Superset: time grain of 15 minutes
SELECT DATE_TRUNC('hour', at) + INTERVAL '15 minutes' * FLOOR(EXTRACT(MINUTE FROM at) / 15) AS at, COUNT(*) AS count FROM public.events WHERE at >= TO_TIMESTAMP('{start}.000000', 'YYYY-MM-DD HH24:MI:SS.US') AND at < TO_TIMESTAMP('{end}.000000', 'YYYY-MM-DD HH24:MI:SS.US') GROUP BY DATE_TRUNC('hour', at) + INTERVAL '15 minutes' * FLOOR(EXTRACT(MINUTE FROM at) / 15) ORDER BY count DESC, 1 LIMIT 10000;

-- Superset: row count of a paginated table
SELECT COUNT(*) AS rowcount FROM (SELECT id AS id, status AS status, total AS total FROM public.orders WHERE channel = '{channel}' AND created_at >= '{start}Z' AND created_at < '{end}Z' LIMIT 500000) AS rowcount_qry;

-- Superset: big number with a custom metric
SELECT COUNT(DISTINCT customer_id) FILTER (WHERE kind = '{kind}') * 1.0 / NULLIF(COUNT(DISTINCT customer_id), 0) AS conversion FROM public.events WHERE at >= '{start}Z' AND at < '{end}Z' LIMIT 50000;

-- Superset: pie on a virtual dataset saved with its ORDER BY
SELECT status AS status, COUNT(*) AS count FROM (SELECT * FROM orders ORDER BY created_at DESC) AS virtual_table WHERE channel IN ('{channel}') AND created_at >= '{start}Z' AND created_at < '{end}Z' GROUP BY status ORDER BY count DESC LIMIT 100;

-- Grafana: time series with $__timeGroup and $__timeFilter
SELECT floor(extract(epoch from at)/{step})*{step} AS "time", host AS metric, avg(millis) AS "millis" FROM events WHERE at BETWEEN '{start}Z' AND '{end}Z' AND host IN ('web0','{host}') GROUP BY 1, 2 ORDER BY 1, 2;

-- Grafana: time series of the 95th percentile
SELECT floor(extract(epoch from at)/{step})*{step} AS "time", percentile_cont(0.95) WITHIN GROUP (ORDER BY millis) AS p95 FROM events WHERE at BETWEEN '{start}Z' AND '{end}Z' GROUP BY 1 ORDER BY 1;

-- Grafana: time series of a delta
SELECT floor(extract(epoch from at)/86400)*86400 AS "time", count(*) - lag(count(*)) OVER (ORDER BY floor(extract(epoch from at)/86400)*86400) AS delta FROM events WHERE at BETWEEN '{start}Z' AND '{end}Z' AND kind = '{kind}' GROUP BY 1 ORDER BY 1;

-- Grafana: template variable
SELECT DISTINCT host FROM events WHERE at BETWEEN '{start}Z' AND '{end}Z' ORDER BY 1;

-- Grafana: gauge, the latest value of each host (written by the user)
SELECT DISTINCT ON (host) at AS "time", host, millis FROM events WHERE at >= '{start}Z' AND at < '{end}Z' ORDER BY host, at DESC;

-- Grafana: bars with empty days filled (written by the user)
SELECT d AS "time", coalesce(n, 0) AS errors FROM generate_series('{start}Z'::timestamptz, '{end}Z', '1 day') d LEFT JOIN (SELECT date_trunc('day', at) AS day, count(*) AS n FROM events WHERE kind = 'error' AND at >= '{start}Z' AND at < '{end}Z' GROUP BY 1) e ON e.day = d ORDER BY 1;

-- Grafana: logs panel with an "All" variable
SELECT at AS "time", kind AS level, props->>'page' AS body FROM events WHERE at BETWEEN '{start}Z' AND '{end}Z' AND ('All' = 'All' OR kind = 'All') AND host ~ '^(web0|{host})$' ORDER BY at DESC LIMIT 50;

-- Grafana: stat panel with two counts (written by the user)
SELECT (SELECT count(*) FROM orders WHERE status = 'open' AND created_at >= '{start}Z' AND created_at < '{end}Z') AS open, (SELECT count(*) FROM events WHERE kind = 'error' AND at >= '{start}Z' AND at < '{end}Z') AS errors;

-- Grafana: funnel as a bar gauge (written by the user)
SELECT 'view' AS step, count(*) AS n FROM events WHERE at >= '{start}Z' AND at < '{end}Z' AND kind = 'view' UNION ALL SELECT 'cart', count(*) FROM events WHERE at >= '{start}Z' AND at < '{end}Z' AND kind = 'cart' UNION ALL SELECT 'buy', count(*) FROM events WHERE at >= '{start}Z' AND at < '{end}Z' AND kind = 'buy';

-- Looker: column chart by month in a query time zone
SELECT (TO_CHAR(DATE_TRUNC('month', (orders."created_at")::timestamptz AT TIME ZONE 'America/New_York'), 'YYYY-MM')) AS "orders.created_month", COALESCE(SUM(orders."total"), 0) AS "orders.revenue" FROM public.orders AS orders WHERE (orders."created_at") >= ((TIMESTAMP '{since}')::timestamp AT TIME ZONE 'America/New_York') GROUP BY (DATE_TRUNC('month', (orders."created_at")::timestamptz AT TIME ZONE 'America/New_York')) ORDER BY 1 DESC FETCH NEXT 500 ROWS ONLY;

-- Looker: line with the filter "in the past N days"
SELECT (DATE(orders."created_at")) AS "orders.created_date", COUNT(*) AS "orders.count" FROM public.orders AS orders WHERE ((orders."created_at") >= ((SELECT (DATE_TRUNC('day', CURRENT_TIMESTAMP) + (-{days} || ' day')::INTERVAL))) AND (orders."created_at") < ((SELECT ((DATE_TRUNC('day', CURRENT_TIMESTAMP) + (-{days} || ' day')::INTERVAL) + ({days} || ' day')::INTERVAL)))) GROUP BY 1 ORDER BY 1 DESC FETCH NEXT 500 ROWS ONLY;

-- Looker: table of an explore with three joins, a tier and a filtered measure
SELECT products.category AS "products.category", CASE WHEN orders.total < 100 THEN 'Below 100' WHEN orders.total >= 100 THEN '100 or Above' ELSE 'Undefined' END AS "orders.tier", COUNT(DISTINCT customers.id) AS "customers.count", COUNT(CASE WHEN orders.gift THEN 1 ELSE NULL END) AS "order_items.gifts" FROM public.order_items AS order_items LEFT JOIN public.orders AS orders ON order_items.order_id = orders.id LEFT JOIN public.customers AS customers ON orders.customer_id = customers.id LEFT JOIN public.products AS products ON order_items.product_id = products.id WHERE (customers.country) = '{country}' AND orders."created_at" >= '{start}Z' AND orders."created_at" < '{end}Z' GROUP BY 1, 2 ORDER BY 3 DESC FETCH NEXT 500 ROWS ONLY;

-- Looker: a sum across a one-to-many join (symmetric aggregate)
SELECT orders.channel AS "orders.channel", COALESCE((SUM(DISTINCT CAST(FLOOR(COALESCE(orders.total, 0) * (1000000 * 1.0)) AS DECIMAL(65,0)) + ('x' || MD5(orders.id::varchar))::bit(64)::bigint::DECIMAL(65,0) * 18446744073709551616) - SUM(DISTINCT ('x' || MD5(orders.id::varchar))::bit(64)::bigint::DECIMAL(65,0) * 18446744073709551616)) / (1000000 * 1.0), 0) AS "orders.revenue", SUM(order_items.quantity) AS "order_items.units" FROM public.orders AS orders LEFT JOIN public.order_items AS order_items ON order_items.order_id = orders.id WHERE orders."created_at" >= '{start}Z' AND orders."created_at" < '{end}Z' GROUP BY 1 ORDER BY 1;

-- Looker: pivot
SELECT * FROM (SELECT *, DENSE_RANK() OVER (ORDER BY first_rank) AS row_rank FROM (SELECT *, MIN(cell_rank) OVER (PARTITION BY "orders.status") AS first_rank FROM (SELECT *, RANK() OVER (ORDER BY CASE WHEN col_rank = 1 THEN "orders.count" ELSE NULL END DESC NULLS LAST, col_rank, "orders.status") AS cell_rank FROM (SELECT *, DENSE_RANK() OVER (ORDER BY "orders.channel" NULLS LAST) AS col_rank FROM (SELECT orders.channel AS "orders.channel", orders.status AS "orders.status", COUNT(*) AS "orders.count" FROM public.orders AS orders WHERE orders."created_at" >= '{start}Z' AND orders."created_at" < '{end}Z' GROUP BY 1, 2) a) b WHERE col_rank <= 16384) c) d) e WHERE row_rank <= 500 ORDER BY row_rank;

-- Looker: cohorts from a derived table
WITH customer_facts AS (SELECT customer_id, MIN(created_at) AS first_order, COUNT(*) AS lifetime_orders FROM orders GROUP BY 1) SELECT TO_CHAR(DATE_TRUNC('month', customer_facts.first_order), 'YYYY-MM') AS "customer_facts.first_month", AVG(orders.total) AS "orders.mean" FROM public.orders AS orders LEFT JOIN customer_facts ON orders.customer_id = customer_facts.customer_id WHERE orders."created_at" >= '{start}Z' AND orders."created_at" < '{end}Z' GROUP BY 1 ORDER BY 1 FETCH NEXT 500 ROWS ONLY;

-- Looker: table with a measure of the type list
SELECT orders.status AS "orders.status", ARRAY_TO_STRING(ARRAY_AGG(DISTINCT orders.channel), '|RECORD|') AS "orders.channels" FROM public.orders AS orders WHERE orders."created_at" >= '{start}Z' AND orders."created_at" < '{end}Z' GROUP BY 1 ORDER BY 1 FETCH NEXT 500 ROWS ONLY;

-- Power BI: card
select sum("rows"."total") as "a0" from (select "_"."total" from "public"."orders" "_" where "_"."status" = '{status}' and "_"."created_at" >= timestamp '{since}') "rows";

-- Power BI: bar without blank measures
select "_"."channel", "_"."a0" from (select "rows"."channel" as "channel", sum(cast("rows"."total" as decimal)) as "a0" from (select "_"."channel", "_"."total" from "public"."orders" "_" where "_"."status" in ('{status}', 'shipped') and "_"."created_at" >= '{start}Z' AND "_"."created_at" < '{end}Z') "rows" group by "channel") "_" where not "_"."a0" is null limit 1000001;

-- Power BI: pie of a distinct count
select "rows"."status" as "status", count(distinct("rows"."customer_id")) + max(case when "rows"."customer_id" is null then 1 else 0 end) as "a0" from "public"."orders" "rows" WHERE "rows"."created_at" >= '{start}Z' AND "rows"."created_at" < '{end}Z' group by "status" limit 1000001;

-- Power BI: bar across a relationship
select "_"."category", "_"."a0" from (select "rows"."category" as "category", sum(cast("rows"."quantity" as decimal)) as "a0" from (select "$Outer"."quantity", "$Inner"."category" from "public"."order_items" "$Outer" left outer join "public"."products" "$Inner" on ("$Outer"."product_id" = "$Inner"."id") WHERE "$Outer"."price" > {few}) "rows" group by "category") "_" where not "_"."a0" is null limit 1000001;

-- Power BI: bar across a relationship of nullable keys
select "rows"."country" as "country", count(1) as "a0" from (select "$Outer"."id", "$Inner"."country" from "public"."orders" "$Outer" left outer join "public"."customers" "$Inner" on ("$Outer"."customer_id" = "$Inner"."id" or "$Outer"."customer_id" is null and "$Inner"."id" is null) WHERE "$Outer"."created_at" >= '{start}Z' AND "$Outer"."created_at" < '{end}Z') "rows" group by "country" limit 1000001;

-- Power BI: slicer
select "_"."channel" from (select "_"."channel", case when "_"."channel" is not null then "_"."channel" else '' end as "t1_0", case when "_"."channel" is null then 0 else 1 end as "t2_0" from (select "rows"."channel" as "channel" from "public"."orders" "rows" WHERE "rows"."created_at" >= '{start}Z' AND "rows"."created_at" < '{end}Z' group by "channel") "_") "_" order by "_"."t1_0", "_"."t2_0" limit 101;

-- Power BI: top N filter
select "rows"."product_id" as "product_id", sum("rows"."price") as "a0" from (select "$Outer"."product_id", "$Outer"."price" from "public"."order_items" "$Outer" inner join (select "_"."k" from (select "rows"."product_id" as "k", sum("rows"."price") as "a0" from "public"."order_items" "rows" group by "product_id") "_" order by "_"."a0" desc limit {few}) "$Inner" on ("$Outer"."product_id" = "$Inner"."k")) "rows" group by "product_id" limit 1000001;

-- Tableau: bars by year and quarter with an exclusion filter
SELECT CAST(TRUNC(EXTRACT(QUARTER FROM "orders"."created_at")) AS INTEGER) AS "qr:created_at:ok", SUM("orders"."total") AS "sum:total:ok", CAST(TRUNC(EXTRACT(YEAR FROM "orders"."created_at")) AS INTEGER) AS "yr:created_at:ok" FROM "public"."orders" "orders" WHERE (CASE WHEN ((CAST("orders"."channel" AS TEXT) IN ('{channel}')) OR ("orders"."channel" IS NULL)) THEN FALSE ELSE TRUE END) AND "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1, 3;

-- Tableau: grand total
SELECT SUM(1) AS "cnt:orders:ok", (CASE WHEN COUNT("orders"."id") = 0 THEN NULL ELSE CAST(SUM("orders"."total") AS DOUBLE PRECISION) / COUNT("orders"."id") END) AS "usr:mean:ok" FROM "public"."orders" "orders" WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' HAVING (COUNT(1) > 0);

-- Tableau: line by week across a join
SELECT CAST("customers"."segment" AS TEXT) AS "segment", AVG(CAST((CAST("orders"."shipped_at" AS DATE) - CAST("orders"."created_at" AS DATE)) AS DOUBLE PRECISION)) AS "avg:days:ok", CAST((DATE_TRUNC('DAY', CAST("orders"."created_at" AS DATE)) + (-EXTRACT(DOW FROM "orders"."created_at") * INTERVAL '1 DAY')) AS DATE) AS "twk:created_at:ok" FROM "public"."orders" "orders" INNER JOIN "public"."customers" "customers" ON ("orders"."customer_id" = "customers"."id") WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1, 3;

-- Tableau: top N filter
SELECT "orders"."customer_id" AS "customer_id", SUM("orders"."total") AS "sum:total:ok" FROM "public"."orders" "orders" INNER JOIN (SELECT "orders"."customer_id" AS "customer_id", SUM("orders"."total") AS "$__alias__0" FROM "public"."orders" "orders" WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1 ORDER BY 2 DESC NULLS LAST, 1 ASC NULLS FIRST LIMIT 10) "t0" ON ("orders"."customer_id" IS NOT DISTINCT FROM "t0"."customer_id") WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1;

-- Tableau: cohorts with a FIXED level of detail
SELECT DATE_TRUNC('QUARTER', CAST("t0"."__measure__0" AS TIMESTAMP)) AS "tqr:first:ok", SUM("orders"."total") AS "sum:total:ok" FROM "public"."orders" "orders" INNER JOIN (SELECT "orders"."customer_id" AS "customer_id", MIN("orders"."created_at") AS "__measure__0" FROM "public"."orders" "orders" GROUP BY 1) "t0" ON ("orders"."customer_id" IS NOT DISTINCT FROM "t0"."customer_id") WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1;

-- Tableau: share of a table-wide level of detail
SELECT "t0"."status" AS "status", "t0"."part" / "t1"."__measure__0" AS "usr:share:ok" FROM (SELECT "orders"."status" AS "status", SUM("orders"."total") AS "part" FROM "public"."orders" "orders" WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1) "t0" CROSS JOIN (SELECT SUM("orders"."total") AS "__measure__0" FROM "public"."orders" "orders" WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' HAVING (COUNT(1) > 0)) "t1";

-- Tableau: a measure across a relationship
SELECT "t0"."category" AS "category", SUM("orders"."total") AS "sum:total:ok" FROM "public"."orders" "orders" INNER JOIN (SELECT "orders"."id" AS "id", CAST("products"."category" AS TEXT) AS "category" FROM "public"."orders" "orders" LEFT JOIN "public"."order_items" "order_items" ON ("orders"."id" = "order_items"."order_id") LEFT JOIN "public"."products" "products" ON ("order_items"."product_id" = "products"."id") WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1, 2) "t0" ON ("orders"."id" = "t0"."id") WHERE "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' GROUP BY 1;

-- Cube: time dimension in a zone
SELECT "orders".status "orders__status", date_trunc('week', ("orders".created_at::timestamptz AT TIME ZONE 'Europe/Berlin')) "orders__created_at_week", count("orders".id) "orders__count" FROM public.orders AS "orders" WHERE ("orders".created_at >= '{start}.000Z'::timestamptz AND "orders".created_at <= '{end}.999Z'::timestamptz) AND ("orders".channel ILIKE '%' || 'e' || '%') GROUP BY 1, 2 ORDER BY 2 ASC LIMIT 10000;

-- Cube: a measure that a join multiplies
SELECT "keys"."products__category", sum("orders_key__orders".total) "orders__revenue" FROM (SELECT DISTINCT "orders_key__products".category "products__category", "orders_key__orders".id "orders__id" FROM public.orders AS "orders_key__orders" LEFT JOIN public.order_items AS "orders_key__order_items" ON "orders_key__orders".id = "orders_key__order_items".order_id LEFT JOIN public.products AS "orders_key__products" ON "orders_key__order_items".product_id = "orders_key__products".id WHERE "orders_key__orders".created_at >= '{start}Z' AND "orders_key__orders".created_at < '{end}Z') AS "keys" LEFT JOIN public.orders AS "orders_key__orders" ON "keys"."orders__id" = "orders_key__orders".id GROUP BY 1 ORDER BY 2 DESC LIMIT 10000;

-- Cube: rolling window of seven days
SELECT series."date_from" "orders__created_at_day", sum("orders__rolling") "orders__rolling" FROM (SELECT date_from::timestamp AS "date_from", date_to::timestamp AS "date_to" FROM (VALUES ('{day}T00:00:00.000', '{day}T23:59:59.999'), ('{next_day}T00:00:00.000', '{next_day}T23:59:59.999')) AS dates (date_from, date_to)) AS series LEFT JOIN (SELECT date_trunc('day', (o.created_at::timestamptz AT TIME ZONE 'UTC')) "day", sum(o.total) "orders__rolling" FROM public.orders AS o WHERE o.created_at > '{day}T00:00:00.000Z'::timestamptz - interval '7 day' AND o.created_at <= '{next_day}T23:59:59.999Z'::timestamptz GROUP BY 1) AS base ON base."day" > series."date_to" - interval '7 day' AND base."day" <= series."date_to" GROUP BY 1 ORDER BY 1;

-- MetricFlow: metrics of two facts by day
SELECT COALESCE(a.metric_time__day, b.metric_time__day) AS metric_time__day, MAX(a.revenue) AS revenue, MAX(b.visits) AS visits FROM (SELECT DATE_TRUNC('day', created_at) AS metric_time__day, SUM(total) AS revenue FROM public.orders s WHERE created_at >= '{start}Z' AND created_at < '{end}Z' GROUP BY DATE_TRUNC('day', created_at)) a FULL OUTER JOIN (SELECT metric_time__day, SUM(visits) AS visits FROM (SELECT DATE_TRUNC('day', at) AS metric_time__day, 1 AS visits FROM public.events s WHERE at >= '{start}Z' AND at < '{end}Z') e GROUP BY metric_time__day) b ON a.metric_time__day = b.metric_time__day GROUP BY COALESCE(a.metric_time__day, b.metric_time__day);

-- Ibis: topk after a filter
SELECT * FROM (SELECT "t1"."status", COUNT(*) AS "status_count" FROM (SELECT * FROM "orders" AS "t0" WHERE "t0"."total" > {amount} AND "t0"."created_at" >= '{start}Z' AND "t0"."created_at" < '{end}Z') AS "t1" GROUP BY 1) AS "t2" ORDER BY "t2"."status_count" DESC NULLS LAST LIMIT 3;

-- Ibis: share of the total
SELECT "t1"."channel", "t1"."n", CAST("t1"."n" AS DOUBLE PRECISION) / SUM("t1"."n") OVER (ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) AS "share" FROM (SELECT "t0"."channel", COUNT(*) AS "n" FROM "orders" AS "t0" WHERE "t0"."created_at" >= '{start}Z' AND "t0"."created_at" < '{end}Z' GROUP BY 1) AS "t1";

-- Ibis: the two largest rows of each group
SELECT "t1"."id", "t1"."status" FROM (SELECT "t0"."id", "t0"."status", ROW_NUMBER() OVER (PARTITION BY "t0"."status" ORDER BY "t0"."total" DESC NULLS LAST, "t0"."id" ROWS BETWEEN UNBOUNDED PRECEDING AND UNBOUNDED FOLLOWING) - 1 AS "n" FROM "orders" AS "t0" WHERE "t0"."created_at" >= '{start}Z' AND "t0"."created_at" < '{end}Z') AS "t1" WHERE "t1"."n" < 2;

-- Django admin: change list with a search across a foreign key
SELECT "orders"."id", "orders"."status", "orders"."total", "customers"."id", "customers"."name" FROM "orders" LEFT OUTER JOIN "customers" ON ("orders"."customer_id" = "customers"."id") WHERE (UPPER("customers"."name"::text) LIKE UPPER('%er {number}%') OR UPPER("orders"."id"::text) LIKE UPPER('%er {number}%')) AND "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z' ORDER BY "orders"."created_at" DESC, "orders"."id" DESC LIMIT 100 OFFSET 100;

-- Django admin: date hierarchy
SELECT DISTINCT DATE_TRUNC('month', "orders"."created_at" AT TIME ZONE 'Europe/Paris') AS "datetimefield" FROM "orders" WHERE ("orders"."created_at" >= '{since}+01:00'::timestamptz AND "orders"."created_at" IS NOT NULL) ORDER BY 1 ASC;

-- Django admin: facet counts
SELECT COUNT("orders"."id") FILTER (WHERE "orders"."gift") AS "true__c", COUNT("orders"."id") FILTER (WHERE NOT "orders"."gift") AS "false__c" FROM "orders" WHERE "orders"."status" = '{status}' AND "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z';

-- Django admin: count under a filter with Exists()
SELECT COUNT(*) AS "__count" FROM "orders" WHERE EXISTS(SELECT 1 AS "a" FROM "order_items" U0 WHERE (U0."order_id" = ("orders"."id") AND U0."quantity" > 3) LIMIT 1) AND "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z';

-- Django admin: count under a search across a reverse relation
SELECT COUNT(*) FROM (SELECT DISTINCT "orders"."id" AS "col1", "orders"."status" AS "col2", "orders"."total" AS "col3" FROM "orders" INNER JOIN "order_items" ON ("orders"."id" = "order_items"."order_id") INNER JOIN "products" ON ("order_items"."product_id" = "products"."id") WHERE UPPER("products"."title"::text) LIKE UPPER('%ct {number}%') AND "orders"."created_at" >= '{start}Z' AND "orders"."created_at" < '{end}Z') subquery;

-- Django admin: a column with the latest related row
SELECT "customers"."id", "customers"."name", (SELECT U0."total" AS "total" FROM "orders" U0 WHERE U0."customer_id" = ("customers"."id") ORDER BY U0."created_at" DESC LIMIT 1) AS "last_total" FROM "customers" ORDER BY "customers"."id" DESC LIMIT 100 OFFSET {few}00;

-- Report: a window over groups of a JSON field
SELECT date_trunc('week', at) AS week, props->>'page' AS page, count(*) AS n, rank() OVER (PARTITION BY date_trunc('week', at) ORDER BY count(*) DESC) AS place FROM events WHERE at >= '{start}Z' AND at < '{end}Z' AND kind = '{kind}' GROUP BY 1, 2;

-- Report: whether a join has a row
SELECT EXISTS (SELECT 1 FROM orders o JOIN order_items i ON i.order_id = o.id WHERE o.created_at >= '{start}Z' AND o.created_at < '{end}Z' AND i.product_id = {product} AND o.status = '{status}');

-- Report: revenue by age
SELECT sum(o.total) FILTER (WHERE age(now(), c.born) < INTERVAL '40 years') AS younger, sum(o.total) FILTER (WHERE age(now(), c.born) >= INTERVAL '40 years') AS older FROM orders o JOIN customers c ON c.id = o.customer_id WHERE o.created_at >= '{start}Z' AND o.created_at < '{end}Z';

-- Report: groups joined to themselves, with quotients
WITH spent AS (SELECT customer_id, channel, sum(total) AS amount FROM orders WHERE created_at >= '{start}Z' AND created_at < '{end}Z' GROUP BY 1, 2) SELECT a.customer_id, a.amount / b.amount AS ratio FROM spent a JOIN spent b ON b.customer_id = a.customer_id WHERE a.channel = 'web' AND b.channel = 'app' ORDER BY 2 DESC, 1 LIMIT 100;

-- Report: groups joined to themselves, with deviations
WITH timing AS (SELECT customer_id, kind, stddev(millis) AS spread, avg(millis) AS mean FROM events WHERE at >= '{start}Z' AND at < '{end}Z' GROUP BY 1, 2) SELECT a.customer_id, a.spread, b.spread FROM timing a JOIN timing b ON b.customer_id = a.customer_id WHERE a.kind = 'view' AND b.kind = 'cart' AND a.spread / a.mean > 0.5 ORDER BY 1 LIMIT 100;

-- Report: a union of grouped facts
SELECT customer_id, sum(n) AS n FROM (SELECT customer_id, count(*) AS n FROM orders WHERE created_at >= '{start}Z' AND created_at < '{end}Z' GROUP BY 1 UNION ALL SELECT customer_id, count(*) FROM events WHERE at >= '{start}Z' AND at < '{end}Z' GROUP BY 1 UNION ALL SELECT o.customer_id, sum(i.quantity) FROM order_items i JOIN orders o ON o.id = i.order_id WHERE o.created_at >= '{start}Z' AND o.created_at < '{end}Z' GROUP BY 1) activity GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 100;

-- Report: a ranked rollup of eight columns
SELECT * FROM (SELECT *, rank() OVER (PARTITION BY category ORDER BY revenue DESC) AS place FROM (SELECT p.category, c.country, c.segment, o.status, o.channel, o.gift, i.quantity, o.discount, sum(i.price) AS revenue FROM order_items i JOIN orders o ON o.id = i.order_id JOIN customers c ON c.id = o.customer_id JOIN products p ON p.id = i.product_id WHERE o.created_at >= '{start}Z' AND o.created_at < '{end}Z' GROUP BY ROLLUP (p.category, c.country, c.segment, o.status, o.channel, o.gift, i.quantity, o.discount)) cells) ranked WHERE place <= 20;

-- Report: a join of 18 tables
SELECT c8.country, p8.category, count(*) AS n FROM order_items i JOIN orders o ON o.id = i.order_id JOIN customers c1 ON c1.id = o.customer_id JOIN products p1 ON p1.id = i.product_id JOIN customers c2 ON c2.id = c1.id + 1 JOIN products p2 ON p2.id = p1.id + 1 JOIN customers c3 ON c3.id = c2.id + 1 JOIN products p3 ON p3.id = p2.id + 1 JOIN customers c4 ON c4.id = c3.id + 1 JOIN products p4 ON p4.id = p3.id + 1 JOIN customers c5 ON c5.id = c4.id + 1 JOIN products p5 ON p5.id = p4.id + 1 JOIN customers c6 ON c6.id = c5.id + 1 JOIN products p6 ON p6.id = p5.id + 1 JOIN customers c7 ON c7.id = c6.id + 1 JOIN products p7 ON p7.id = p6.id + 1 JOIN customers c8 ON c8.id = c7.id + 1 JOIN products p8 ON p8.id = p7.id + 1 WHERE o.created_at >= '{start}Z' AND o.created_at < '{end}Z' AND c1.country = '{country}' AND p1.category = '{category}' GROUP BY 1, 2;

-- Report: a left join of large groups on three columns
SELECT a.y, a.m, sum(a.amount) AS amount, sum(b.n) AS visits FROM (SELECT customer_id, extract(year FROM created_at) AS y, extract(month FROM created_at) AS m, sum(total) AS amount FROM orders WHERE created_at >= '{start}Z' AND created_at < '{end}Z' GROUP BY 1, 2, 3) a LEFT JOIN (SELECT customer_id, extract(year FROM at) AS y, extract(month FROM at) AS m, count(*) AS n FROM events WHERE at >= '{start}Z' AND at < '{end}Z' GROUP BY 1, 2, 3) b ON b.customer_id = a.customer_id AND b.y = a.y AND b.m = a.m GROUP BY 1, 2;

-- Lookup: the maximum of one day
SELECT max(millis) FROM events WHERE at >= '{day} 00:00:00Z' AND at < '{next_day} 00:00:00Z';

-- Lookup: the latest ten orders
SELECT id, status, total FROM orders ORDER BY created_at DESC LIMIT 10;

-- Lookup: one order
SELECT * FROM orders WHERE id = {order};

-- Lookup: the items of one order
SELECT product_id, quantity, price FROM order_items WHERE order_id = {order};

-- Lookup: one order with its products
SELECT o.status, p.title, i.quantity FROM orders o JOIN order_items i ON i.order_id = o.id JOIN products p ON p.id = i.product_id WHERE o.id = {order};

-- Lookup: the latest orders of one customer
SELECT id, total, created_at FROM orders WHERE customer_id = {customer} ORDER BY created_at DESC LIMIT 20;

-- Lookup: the totals of one customer
SELECT c.name, count(*) AS n, sum(o.total) AS amount FROM customers c JOIN orders o ON o.customer_id = c.id WHERE c.id = {customer} GROUP BY 1;
