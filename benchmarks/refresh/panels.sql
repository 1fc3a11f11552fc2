-- The panels of the dashboard. Each follows one comment with its name. `sales.dashboard` supplies the filter.

-- Totals, all time
SELECT count(*), sum(amount), max(amount) FROM sales WHERE {filter};

-- Totals against the previous period, 30 days
SELECT sum(amount), (SELECT sum(amount) FROM sales WHERE {filter} AND sold_at >= now() - INTERVAL '60 days' AND sold_at < now() - INTERVAL '30 days') FROM sales WHERE {filter} AND sold_at >= now() - INTERVAL '30 days';

-- Totals by status, 90 days
SELECT status, count(*), avg(amount) FROM sales WHERE {filter} AND sold_at >= now() - INTERVAL '90 days' GROUP BY 1 ORDER BY 1;

-- Hourly series, 24 hours
SELECT date_trunc('hour', sold_at), count(*), sum(amount) FROM sales WHERE {filter} AND sold_at BETWEEN now() - INTERVAL '24 hours' AND now() GROUP BY 1 ORDER BY 1;

-- Daily series, 90 days
SELECT date_trunc('day', sold_at), sum(amount), count(*) FILTER (WHERE status = 'returned') FROM sales WHERE {filter} AND sold_at BETWEEN now() - INTERVAL '90 days' AND now() GROUP BY 1 ORDER BY 1;

-- Distinct customers, 30 days
SELECT count(DISTINCT customer_id) FROM sales WHERE {filter} AND sold_at >= now() - INTERVAL '30 days';

-- Distinct products by channel, 90 days
SELECT channel, count(DISTINCT product_id) FROM sales WHERE {filter} AND sold_at >= now() - INTERVAL '90 days' GROUP BY 1 ORDER BY 1;

-- Ranking of products, 365 days
SELECT p.title, sum(amount) FROM sales JOIN products p ON p.id = product_id WHERE {filter} AND sold_at >= now() - INTERVAL '365 days' GROUP BY 1 ORDER BY 2 DESC, 1 LIMIT 10;

-- Join by country, 365 days
SELECT c.country, count(*), sum(amount) FROM sales JOIN customers c ON c.id = customer_id WHERE {filter} AND sold_at >= now() - INTERVAL '365 days' GROUP BY 1 ORDER BY 1;

-- Two joins by segment and category, 90 days
SELECT c.segment, p.category, sum(amount) FROM sales JOIN customers c ON c.id = customer_id JOIN products p ON p.id = product_id WHERE {filter} AND sold_at >= now() - INTERVAL '90 days' GROUP BY 1, 2 ORDER BY 1, 2;

-- Running total by month, 365 days
SELECT date_trunc('month', sold_at), sum(sum(amount)) OVER (ORDER BY date_trunc('month', sold_at)) FROM sales WHERE {filter} AND sold_at >= now() - INTERVAL '365 days' GROUP BY 1 ORDER BY 1;

-- Latest rows
SELECT id, sold_at, status, amount FROM sales WHERE {filter} ORDER BY sold_at DESC, id DESC LIMIT 20;
