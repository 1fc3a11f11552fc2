-- The database of a parcel carrier. `carrier.py` adds the partitions, and `rows.sql` the rows and indexes.

CREATE TABLE shippers (id integer NOT NULL, name text NOT NULL, weight_unit text NOT NULL);

CREATE TABLE recipients (id uuid NOT NULL, shipper_id integer NOT NULL, name text NOT NULL, city text NOT NULL);

CREATE TABLE shipments (
    id uuid NOT NULL,
    shipper_id integer NOT NULL,
    recipient_id uuid NOT NULL,
    service text NOT NULL,
    status text NOT NULL,
    booked_at timestamptz NOT NULL,
    instructions text,
    options jsonb NOT NULL
);

CREATE TABLE parcels (
    id bigint NOT NULL,
    shipment_id uuid NOT NULL,
    shipper_id integer NOT NULL,
    zone integer NOT NULL,
    grams integer NOT NULL,
    surcharge numeric,
    packed_at timestamptz NOT NULL,
    label text NOT NULL
);

-- A tariff without a shipper is the list price.
CREATE TABLE tariffs (
    id integer NOT NULL,
    shipper_id integer,
    zone integer NOT NULL,
    max_grams integer NOT NULL,
    price numeric NOT NULL
);

CREATE TABLE scans (
    id bigint NOT NULL,
    parcel_id bigint NOT NULL,
    depot integer NOT NULL,
    scanned_at timestamptz NOT NULL,
    reading jsonb NOT NULL
) PARTITION BY RANGE (scanned_at);

CREATE VIEW priced_parcels AS
SELECT p.*, tariff.id AS tariff_id, tariff.price + coalesce(p.surcharge, 0) AS postage
FROM parcels p
LEFT JOIN LATERAL (
    SELECT * FROM tariffs t
    WHERE t.zone = p.zone AND t.max_grams >= p.grams AND (t.shipper_id = p.shipper_id OR t.shipper_id IS NULL)
    ORDER BY t.shipper_id NULLS LAST, t.max_grams
    LIMIT 1
) tariff ON true;

CREATE VIEW priced_shipments AS
SELECT s.*, contents.n_parcels, contents.grams, contents.postage
FROM shipments s
CROSS JOIN LATERAL (
    SELECT count(*) AS n_parcels, sum(grams) AS grams, sum(postage) AS postage
    FROM priced_parcels WHERE shipment_id = s.id
) contents;

CREATE FUNCTION weight_in(grams numeric, unit text DEFAULT 'kg') RETURNS numeric
LANGUAGE sql IMMUTABLE STRICT
AS $$ SELECT round(grams / CASE unit WHEN 'lb' THEN 453.592 ELSE 1000 END, 2) $$;

CREATE FUNCTION city_of(recipient uuid) RETURNS text
LANGUAGE sql STABLE
AS $$ SELECT city FROM recipients WHERE id = recipient $$;

CREATE FUNCTION heaviest_parcels(shipment uuid, n integer) RETURNS TABLE (parcel_id bigint, weight integer)
LANGUAGE sql STABLE
AS $$ SELECT id, grams FROM parcels WHERE shipment_id = shipment ORDER BY grams DESC, id LIMIT n $$;
