CREATE SCHEMA shop;
CREATE TYPE shop.state AS ENUM ('new', 'paid', 'it''s "sent"');
CREATE DOMAIN amount AS numeric(9,2) DEFAULT 0 NOT NULL CONSTRAINT positive CHECK (VALUE >= 0);
CREATE SEQUENCE shop.numbers AS integer START 100 INCREMENT 5 MAXVALUE 9000 CYCLE;
CREATE SEQUENCE unused INCREMENT -1;
CREATE TABLE customers (
    id serial PRIMARY KEY, gone int CHECK (gone > 0), email varchar(40) NOT NULL CHECK (email ~ '@'),
    "Full Name" text DEFAULT E'a\\b', tier char(2) DEFAULT 'a' CHECK (tier IN ('a', 'b')),
    tags text[] DEFAULT '{}', profile jsonb DEFAULT '{"n": 1}', photo bytea, address inet, score float8,
    token uuid DEFAULT gen_random_uuid() UNIQUE, referrer int REFERENCES customers ON DELETE SET NULL
);
SET TIME ZONE 'Asia/Tokyo';
CREATE TABLE shop.orders (
    nr bigint GENERATED ALWAYS AS IDENTITY (START 10 INCREMENT 2) PRIMARY KEY,
    id int REFERENCES customers ON UPDATE CASCADE DEFERRABLE INITIALLY DEFERRED,
    code text DEFAULT 'N-' || nextval('shop.numbers'), state shop.state DEFAULT 'new', net amount,
    gross numeric GENERATED ALWAYS AS (round(net * 1.19, 2)) STORED, due interval DEFAULT '1 mon 36 hours',
    placed timestamptz(3) DEFAULT '2024-01-31 10:00', weight real DEFAULT 2.5,
    CONSTRAINT paid CHECK (state = ANY ('{new}') OR net > 0), UNIQUE NULLS NOT DISTINCT (code, id)
);
SET TIME ZONE 'UTC';
CREATE TABLE log (at timestamp DEFAULT CURRENT_TIMESTAMP, n int DEFAULT nextval('shop.numbers'));
CREATE UNIQUE INDEX emails ON customers (lower(email)) WHERE tier <> 'b';
CREATE INDEX profiles ON customers USING gin (profile);
CREATE INDEX open ON shop.orders (placed DESC NULLS LAST) INCLUDE (net) WHERE state < 'paid';
CREATE VIEW shop.details AS SELECT * FROM shop.orders JOIN (SELECT id, email FROM customers) c USING (id);
CREATE VIEW balances AS
    SELECT c.id, email, sum(net)::amount AS net, sum(gross) AS gross, max(tier), sum(net), avg(nr),
        count(*) FILTER (WHERE state = 'new') AS open
    FROM customers c JOIN shop.orders USING (id) GROUP BY c.id;
CREATE VIEW nets AS SELECT nr, net, gross, state, placed FROM shop.orders GROUP BY nr;
CREATE VIEW "a report" (who, rank) AS
    WITH people AS (SELECT * FROM balances)
    SELECT reverse(people.email), rank() OVER (ORDER BY net), profile -> 'n' FROM people JOIN customers USING (id);

INSERT INTO customers (email) VALUES ('a@x'), ('b@x');
INSERT INTO customers VALUES
    (DEFAULT, 1, 'é@x', E'tab\tline\n\\.', 'b', '{"a,b",NULL}', '[1.50]', '\x00ff', '::1', 0.1, NULL, 1);
INSERT INTO shop.orders (id, net) VALUES (1, 10), (1, DEFAULT), (3, 2.5);
UPDATE shop.orders SET state = 'it''s "sent"' WHERE id = 3;
INSERT INTO log VALUES ('2024-01-01', 0), ('2024-01-01', 0);
ALTER TABLE log ADD CONSTRAINT recent CHECK (n > 0) NOT VALID;

COMMENT ON SCHEMA shop IS 'schema';
COMMENT ON TABLE customers IS E'It''s a\n\\table';
COMMENT ON COLUMN customers.email IS 'column';
COMMENT ON COLUMN customers.gone IS 'dropped';
COMMENT ON COLUMN shop.orders.net IS 'removed';
COMMENT ON COLUMN shop.orders.net IS NULL;
COMMENT ON VIEW balances IS 'view';
COMMENT ON COLUMN balances.net IS 'column of a view';
COMMENT ON INDEX shop.open IS 'index';
COMMENT ON INDEX emails IS 'unique index';
COMMENT ON INDEX profiles IS 'dropped';
COMMENT ON CONSTRAINT paid ON shop.orders IS 'check';
COMMENT ON CONSTRAINT customers_pkey ON customers IS 'key';
COMMENT ON SEQUENCE shop.numbers IS 'sequence';
COMMENT ON SEQUENCE customers_id_seq IS 'serial';
COMMENT ON TYPE shop.state IS 'enum';
COMMENT ON DOMAIN amount IS 'domain';
COMMENT ON CONSTRAINT positive ON DOMAIN amount IS 'check of a domain';

-- Definitions and comments must follow all of these.
DROP INDEX profiles;
CREATE INDEX profiles ON customers USING gin (tags);
ALTER TABLE customers DROP gone, ADD gone text, ADD net int, ALTER "Full Name" TYPE varchar(20);
ALTER TABLE customers RENAME email TO "e-mail";
ALTER TABLE customers RENAME TO people;
ALTER TABLE shop.orders RENAME id TO customer;
ALTER TABLE shop.orders RENAME net TO "order";
ALTER TABLE shop.orders RENAME CONSTRAINT paid TO priced;
ALTER TABLE shop.orders ADD note text;
ALTER VIEW balances RENAME net TO total;
ALTER INDEX shop.open RENAME TO unpaid;
ALTER SEQUENCE shop.numbers RENAME TO "Codes";
ALTER TYPE shop.state RENAME VALUE 'new' TO 'not, yet';
ALTER TYPE shop.state RENAME TO stage;
ALTER DOMAIN amount RENAME CONSTRAINT positive TO unsigned;
ALTER DOMAIN amount RENAME TO price;
ALTER SCHEMA shop RENAME TO sales;
