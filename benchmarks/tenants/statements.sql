-- The statements of an account's usage pages. Each follows one comment with its name.
-- `load.constants` supplies the values in braces.

-- Totals
SELECT count(*), sum(cost), avg(millis) FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}';

-- Totals by kind
SELECT kind, count(*), sum(cost) FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY kind ORDER BY 2 DESC, 1;

-- Series by day
SELECT date_trunc('day', created_at) AS day, count(*), count(*) FILTER (WHERE kind = 'error') AS errors FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY 1 ORDER BY 1;

-- Series by week and kind
SELECT date_trunc('week', created_at) AS week, kind, sum(cost) FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY 1, 2 ORDER BY 1, 2;

-- Distinct members
SELECT count(DISTINCT member_id) FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' AND kind = '{kind}';

-- Distinct members by week
SELECT date_trunc('week', created_at) AS week, count(DISTINCT member_id) FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY 1 ORDER BY 1;

-- Ranking of members
SELECT m.name, count(*) AS n FROM events e JOIN members m ON m.id = e.member_id WHERE e.account_id = '{account}' AND e.created_at >= '{start}' AND e.created_at < '{end}' GROUP BY m.name ORDER BY n DESC, m.name LIMIT 10;

-- Ranking of projects by role
SELECT p.name, m.role, sum(e.cost) AS cost FROM events e JOIN projects p ON p.id = e.project_id JOIN members m ON m.id = e.member_id WHERE e.account_id = '{account}' AND e.created_at >= '{start}' AND e.created_at < '{end}' AND NOT p.archived GROUP BY p.name, m.role ORDER BY 3 DESC, 1, 2 LIMIT 10;

-- Percentile
SELECT kind, percentile_cont(0.95) WITHIN GROUP (ORDER BY millis) AS p95 FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY kind ORDER BY kind;

-- JSON field
SELECT props ->> 'client' AS client, count(*) FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY 1 ORDER BY 2 DESC, 1;

-- Latest rows
SELECT id, created_at, kind, member_id FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' ORDER BY created_at DESC, id LIMIT 20;

-- Members without events
SELECT m.name FROM members m WHERE m.account_id = '{account}' AND NOT EXISTS (SELECT 1 FROM events e WHERE e.member_id = m.id AND e.account_id = '{account}' AND e.created_at >= '{start}' AND e.created_at < '{end}') ORDER BY m.name LIMIT 50;

-- Running total
SELECT date_trunc('day', created_at) AS day, sum(sum(cost)) OVER (ORDER BY date_trunc('day', created_at)) AS total FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY 1 ORDER BY 1;

-- Funnel
SELECT count(viewed) AS viewed, count(*) FILTER (WHERE edited > viewed) AS edited, count(*) FILTER (WHERE edited > viewed AND shared > edited) AS shared FROM (SELECT member_id, min(created_at) FILTER (WHERE kind = 'view') AS viewed, min(created_at) FILTER (WHERE kind = 'edit') AS edited, max(created_at) FILTER (WHERE kind = 'share') AS shared FROM events WHERE account_id = '{account}' AND created_at >= '{start}' AND created_at < '{end}' GROUP BY member_id) steps;

-- Invoices
SELECT a.plan, i.status, count(*), sum(i.amount) FROM invoices i JOIN accounts a ON a.id = i.account_id WHERE i.account_id = '{account}' AND i.issued_at >= '{start}' AND i.issued_at < '{end}' GROUP BY 1, 2 ORDER BY 1, 2;
