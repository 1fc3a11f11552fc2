-- The statements of a carrier's portal. Each follows one comment with its kind and name, and has no blank line.
-- `load.constants` supplies the values in braces. No answer depends on ties, the clock or the plan.

-- Views: a page of parcels
SELECT id, zone, grams, tariff_id, postage FROM priced_parcels
WHERE shipper_id = {shipper} AND packed_at < '{end}'
ORDER BY packed_at DESC, id LIMIT 25;

-- Views: one shipment
SELECT * FROM priced_shipments WHERE id = md5('shipment {shipment}')::uuid;

-- Views: a recipient's postage
SELECT s.service, sum(s.n_parcels), sum(s.postage)
FROM recipients r JOIN priced_shipments s ON s.recipient_id = r.id
WHERE r.shipper_id = {shipper} AND r.name = 'Recipient {recipient}'
GROUP BY s.service;

-- Views: postage by week and zone
SELECT date_trunc('week', packed_at) AS week, zone, count(*), sum(postage) FROM priced_parcels
WHERE shipper_id = {shipper} AND packed_at >= '{start}' AND packed_at < '{end}'
GROUP BY week, zone ORDER BY week, zone;

-- Pages: shipments with their totals
SELECT s.*, r.name FROM priced_shipments s LEFT JOIN recipients r ON r.id = s.recipient_id
WHERE s.shipper_id = {shipper}
ORDER BY s.booked_at DESC, s.id LIMIT 20 OFFSET {offset};

-- Pages: the count of a view
SELECT count(*) FROM priced_shipments WHERE shipper_id = {shipper} AND booked_at >= '{start}';

-- Pages: a search with its number of matches
SELECT s.*, count(*) OVER () AS n_matches FROM shipments s
WHERE shipper_id = {shipper} AND booked_at >= '{start}' AND options ->> 'channel' = '{channel}'
ORDER BY booked_at DESC, id LIMIT 20;

-- Pages: recipients with their last shipment
SELECT r.name, r.city, latest.booked_at, latest.status
FROM recipients r
LEFT JOIN LATERAL (
    SELECT * FROM shipments WHERE recipient_id = r.id ORDER BY booked_at DESC, id LIMIT 1
) latest ON true
WHERE r.shipper_id = {shipper}
ORDER BY r.name COLLATE "C" LIMIT 20 OFFSET {offset};

-- Subqueries: counts in the select list
SELECT r.name,
    (SELECT count(*) FROM shipments WHERE recipient_id = r.id AND status = 'returned') AS n_returns,
    (SELECT max(p.grams) FROM shipments s JOIN parcels p ON p.shipment_id = s.id WHERE s.recipient_id = r.id)
FROM recipients r WHERE r.shipper_id = {shipper} AND r.city = 'City {city}';

-- Subqueries: the previous shipment
SELECT s.id, s.booked_at - (
    SELECT earlier.booked_at FROM shipments earlier
    WHERE earlier.recipient_id = s.recipient_id AND earlier.booked_at < s.booked_at
    ORDER BY earlier.booked_at DESC LIMIT 1
) AS pause
FROM shipments s
WHERE s.shipper_id = {shipper} AND s.service = 'freight' AND s.booked_at >= '{start}' AND s.booked_at < '{end}';

-- Subqueries: shipments that need attention
SELECT s.service, count(*) FROM shipments s
WHERE s.shipper_id = {shipper} AND s.booked_at >= '{start}' AND s.booked_at < '{end}'
    AND (s.status = 'returned' OR EXISTS (SELECT FROM parcels WHERE shipment_id = s.id AND grams > 25000))
GROUP BY s.service;

-- Calendars: bookings by day
SELECT day::date, count(s.id), count(s.id) FILTER (WHERE s.status = 'returned')
FROM generate_series(timestamptz '{start}', '{end}', interval '1 day') day
LEFT JOIN shipments s ON date_trunc('day', s.booked_at) = day AND s.shipper_id = {shipper}
    AND s.booked_at >= '{start}' AND s.booked_at < '{end}'
GROUP BY day ORDER BY day;

-- Calendars: a moving week
SELECT day::date, (
    SELECT coalesce(sum(grams), 0) FROM parcels
    WHERE shipper_id = {shipper} AND packed_at > day - interval '7 days' AND packed_at <= day
)
FROM generate_series(timestamptz '{end}' - interval '27 days', '{end}', interval '1 day') day;

-- Calendars: every week and service
WITH weeks AS (SELECT generate_series(timestamptz '{start}', '{end}', interval '7 days') AS first_day),
    services (name) AS (VALUES ('standard'), ('express'), ('freight'))
SELECT first_day, name, count(DISTINCT s.recipient_id)
FROM weeks CROSS JOIN services
LEFT JOIN shipments s ON s.shipper_id = {shipper} AND s.service = name
    AND s.booked_at >= first_day AND s.booked_at < first_day + interval '7 days'
GROUP BY first_day, name;

-- JSON: shipments with parcels and scans
SELECT s.id, json_build_object('status', s.status, 'options', s.options, 'parcels', (
    SELECT json_agg(json_build_object('grams', p.grams, 'depots', (
        SELECT json_agg(depot ORDER BY scanned_at) FROM scans WHERE parcel_id = p.id
    )) ORDER BY p.id)
    FROM parcels p WHERE p.shipment_id = s.id
))
FROM shipments s WHERE s.shipper_id = {shipper} AND s.booked_at < '{end}'
ORDER BY s.booked_at DESC, s.id LIMIT 20;

-- JSON: rows as objects
SELECT r.id, (
    SELECT coalesce(jsonb_agg(to_jsonb(recent) ORDER BY recent.booked_at, recent.id), '[]')
    FROM (SELECT id, service, booked_at FROM shipments WHERE recipient_id = r.id AND booked_at >= '{start}') recent
)
FROM recipients r WHERE r.shipper_id = {shipper} AND r.city = 'City {city}';

-- JSON: an export
SELECT s.id, jsonb_object_agg(p.id, jsonb_build_object('grams', p.grams, 'surcharge', p.surcharge)),
    array_agg(p.zone ORDER BY p.id)
FROM shipments s JOIN parcels p ON p.shipment_id = s.id
WHERE s.shipper_id = {shipper} AND s.booked_at >= '{start}' AND s.booked_at < '{end}'
GROUP BY s.id;

-- Settings: a period against the one before
WITH period AS (
    SELECT {shipper} AS shipper, timestamptz '{start}' AS first_day, interval '{days} days' AS length
)
SELECT zone, sum(surcharge) FILTER (WHERE packed_at >= first_day),
    sum(surcharge) FILTER (WHERE packed_at < first_day)
FROM period JOIN parcels ON shipper_id = shipper
    AND packed_at >= first_day - length AND packed_at < first_day + length
GROUP BY zone;

-- Settings: scalar subqueries
WITH chosen AS (
    SELECT id, CASE WHEN {days} > 30 THEN 'week' ELSE 'day' END AS grain
    FROM shippers WHERE name = 'Shipper {shipper}'
)
SELECT date_trunc((SELECT grain FROM chosen), booked_at), mode() WITHIN GROUP (ORDER BY service), count(*)
FROM shipments
WHERE shipper_id = (SELECT id FROM chosen) AND booked_at >= '{start}' AND booked_at < '{end}'
GROUP BY 1;

-- Cohorts: retention by month
WITH firsts AS (
    SELECT recipient_id, date_trunc('month', min(booked_at)) AS cohort FROM shipments
    WHERE shipper_id = {shipper} GROUP BY recipient_id
)
SELECT cohort, date_trunc('month', s.booked_at) AS month, count(DISTINCT s.recipient_id)
FROM firsts JOIN shipments s USING (recipient_id)
GROUP BY cohort, month;

-- Cohorts: bookings after a return
WITH returns AS (
    SELECT recipient_id, min(booked_at) AS first_at FROM shipments
    WHERE shipper_id = {shipper} AND status = 'returned' AND booked_at >= '{start}' AND booked_at < '{end}'
    GROUP BY recipient_id
)
SELECT s.service, count(DISTINCT s.id), sum(p.grams)
FROM returns
JOIN shipments s ON s.recipient_id = returns.recipient_id AND s.booked_at >= returns.first_at
JOIN parcels p ON p.shipment_id = s.id
GROUP BY s.service;

-- Partitions: the last scans of a depot
SELECT * FROM scans WHERE depot = {depot} ORDER BY scanned_at DESC, id LIMIT 10;

-- Partitions: a counter's increase by day
SELECT scanned_at::date, sum(counter - previous)
FROM (
    SELECT scanned_at, (reading ->> 'counter')::bigint AS counter,
        lag((reading ->> 'counter')::bigint) OVER (PARTITION BY reading ->> 'belt' ORDER BY scanned_at, id) AS previous
    FROM scans WHERE depot = {depot} AND scanned_at >= '{start}' AND scanned_at < '{end}'
) readings
GROUP BY 1;

-- Partitions: understated weights
SELECT p.zone, count(*), max((c.reading ->> 'grams')::numeric - p.grams)
FROM scans c JOIN parcels p ON p.id = c.parcel_id
WHERE c.depot = {depot} AND c.scanned_at >= '{start}' AND c.scanned_at < '{end}'
    AND (c.reading ->> 'grams')::numeric > p.grams + 100
GROUP BY p.zone;

-- Functions: converted weights
SELECT p.zone, weight_in(sum(p.grams), h.weight_unit), max(weight_in(p.grams))
FROM parcels p JOIN shippers h ON h.id = p.shipper_id
WHERE h.id = {shipper} AND p.packed_at >= '{start}' AND p.packed_at < '{end}'
GROUP BY p.zone, h.weight_unit;

-- Functions: a lookup
SELECT city_of(recipient_id), count(*) FROM shipments
WHERE shipper_id = {shipper} AND booked_at >= '{start}' AND booked_at < '{end}'
GROUP BY 1;

-- Functions: rows for each shipment
SELECT s.id, heaviest.* FROM shipments s, heaviest_parcels(s.id, 2) heaviest
WHERE s.shipper_id = {shipper} AND s.status = 'returned' AND s.booked_at >= '{start}' AND s.booked_at < '{end}';
