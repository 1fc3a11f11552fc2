-- A year of rows in time order, and then the indexes. `Carrier` supplies the values in braces.
-- A UUID is the MD5 hash of a name such as `shipment 7`, so that rows and statements can compute references.

SELECT setseed(0.5);

INSERT INTO shippers
SELECT n, 'Shipper ' || n, CASE WHEN n % 3 = 0 THEN 'lb' ELSE 'kg' END
FROM generate_series(0, {shippers} - 1) n;

INSERT INTO recipients
SELECT md5('recipient ' || n)::uuid, n % {shippers}, 'Recipient ' || n, 'City ' || floor(random() ^ 2 * 60)
FROM generate_series(0, {recipients} - 1) n;

INSERT INTO tariffs
SELECT row_number() OVER (ORDER BY shipper, zone, kilograms), nullif(shipper, -1), zone, kilograms * 1000,
    round((3 + zone + kilograms * 0.4) * CASE WHEN shipper < 0 THEN 1 ELSE 0.85 END, 2)
FROM generate_series(-1, {shippers} - 1) shipper, generate_series(1, 5) zone, unnest(ARRAY[2, 10, 30]) kilograms
WHERE shipper < 0 OR (shipper + zone) % 4 = 0;

CREATE TEMPORARY TABLE bookings AS
SELECT n, floor(random() ^ 2 * {recipients})::integer AS recipient, 1 + floor(random() * 5)::integer AS zone,
    timestamptz '{today} 00:00Z' - interval '365 days' * (1 - n / {shipments}.0) AS booked_at
FROM generate_series(0, {shipments} - 1) n;

INSERT INTO shipments
SELECT md5('shipment ' || n)::uuid, recipient % {shippers}, md5('recipient ' || recipient)::uuid,
    (ARRAY['standard', 'express', 'freight'])[1 + floor(random() ^ 2 * 3)],
    (ARRAY['delivered', 'in transit', 'returned'])[1 + floor(random() ^ 4 * 3)],
    booked_at,
    CASE WHEN n % 3 > 0 THEN repeat(md5('instructions ' || n), 3) END,
    jsonb_build_object('signature', n % 5 = 0, 'channel', (ARRAY['api', 'portal', 'import'])[1 + n % 7 % 3])
FROM bookings;

-- A shipment has one to five parcels.
INSERT INTO parcels
SELECT n * 5 + piece, md5('shipment ' || n)::uuid, recipient % {shippers}, zone, 50 + floor(random() ^ 3 * 29000),
    CASE WHEN random() < 0.2 THEN round((random() * 9)::numeric, 2) END,
    booked_at + piece * interval '1 second', repeat(md5('label ' || n * 5 + piece), 5)
FROM bookings, generate_series(0, n % 5) piece;

INSERT INTO scans
SELECT id, id, floor(random() * {depots}), packed_at + interval '1 minute',
    jsonb_build_object('grams', grams + floor(random() ^ 8 * 900), 'belt', id % 4, 'counter', id * 2)
FROM parcels;

DROP TABLE bookings;

ALTER TABLE shippers ADD PRIMARY KEY (id);
ALTER TABLE recipients ADD PRIMARY KEY (id);
ALTER TABLE shipments ADD PRIMARY KEY (id);
ALTER TABLE parcels ADD PRIMARY KEY (id);
ALTER TABLE tariffs ADD PRIMARY KEY (id);
ALTER TABLE scans ADD PRIMARY KEY (id, scanned_at);

CREATE INDEX ON recipients (shipper_id, name);
CREATE INDEX ON shipments (shipper_id, booked_at);
CREATE INDEX ON shipments (recipient_id, booked_at);
CREATE INDEX ON parcels (shipment_id);
CREATE INDEX ON parcels (shipper_id, packed_at);
CREATE INDEX ON tariffs (zone, max_grams);
CREATE INDEX ON scans (parcel_id);
CREATE INDEX ON scans (depot, scanned_at);
