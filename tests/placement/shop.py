"""A small shop whose joins need each kind of placement, and the means to compare two stores."""

import time
from random import Random

TABLES = """
CREATE TABLE regions (id int PRIMARY KEY, name text UNIQUE) WITH (placement = reference);
CREATE TABLE goods (id int PRIMARY KEY, region int REFERENCES regions ON DELETE CASCADE, price numeric(8, 2))
    WITH (placement = 'reference', fillfactor = 90);
CREATE TABLE notes (good int, body text) WITH (placement = reference);
CREATE TABLE orders (id int, tenant int, region int, PRIMARY KEY (id, tenant)) WITH (partition_key = tenant);
CREATE TABLE lines (tenant int, id int, ord int, good int REFERENCES goods ON DELETE CASCADE, n int,
    PRIMARY KEY (tenant, id));
INSERT INTO regions SELECT g, 'region ' || g FROM generate_series(0, 6) g;
INSERT INTO goods SELECT g, g % 7, g * 1.25 FROM generate_series(0, 59) g;
INSERT INTO notes SELECT g % 70, 'note ' || g % 5 FROM generate_series(0, 99) g;
INSERT INTO orders SELECT g, g % 23, nullif(g % 8, 7) FROM generate_series(0, 499) g;
INSERT INTO lines SELECT g % 500 % 23, g, g % 500, g * 7 % 50, g % 9 FROM generate_series(0, 2999) g
"""

LOCAL = [
    "SELECT g.region, sum(n * price) FROM lines JOIN goods g ON g.id = good GROUP BY 1",
    "SELECT name, count(*) FROM lines JOIN goods g ON g.id = good JOIN regions r ON r.id = region GROUP BY 1",
    "SELECT body, sum(n) FROM lines LEFT JOIN notes USING (good) WHERE tenant IN (3, 4) GROUP BY 1",
    "SELECT name, count(*) FROM lines l JOIN orders o ON (o.tenant, o.id) = (l.tenant, ord) "
    "LEFT JOIN regions r ON r.id = o.region WHERE o.tenant = 5 GROUP BY 1",
    "SELECT count(*) FROM lines WHERE good NOT IN (SELECT id FROM goods WHERE price > 20)",
    "SELECT l.tenant, count(*) FROM lines l JOIN (SELECT tenant, max(n) AS top FROM lines GROUP BY 1) m "
    "ON m.tenant = l.tenant WHERE n = top GROUP BY 1",
    "SELECT total, count(*) FROM (SELECT tenant, sum(n) AS total FROM lines GROUP BY 1) t GROUP BY 1",
    "SELECT name, sum(price) FROM goods JOIN regions r ON r.id = region GROUP BY 1",
    "SELECT n, count(*) FROM (SELECT body, count(*) AS n FROM notes GROUP BY 1) t GROUP BY 1",
]
"""The joins that need no copies."""

OTHERS = [
    "SELECT id FROM goods g WHERE NOT EXISTS (SELECT FROM lines WHERE good = g.id)",
    "SELECT name, count(o.id) FROM regions r LEFT JOIN orders o ON o.region = r.id GROUP BY 1",
    "SELECT total, count(*) FROM (SELECT good, sum(n) AS total FROM lines GROUP BY 1) t GROUP BY 1",
    "SELECT o.region, sum(n * price) FROM lines JOIN orders o ON o.id = ord "
    "JOIN goods g ON g.id = good GROUP BY 1",
    *(f"SELECT * FROM {table}" for table in ("regions", "goods", "notes", "orders", "lines")),
    "SELECT * FROM goods WHERE id = 7",
]


def create(store):
    for statement in TABLES.split(";"):
        store.sql(statement)


def answers(store, queries=(*LOCAL, *OTHERS)):
    return {query: sorted(store.sql(query).rows(), key=repr) for query in queries}


def changes(seed):
    """Yield statements that write all tables, some of them as one transaction."""
    rng = Random(seed)
    for key in range(10_000 * (seed + 1), 10_000 * (seed + 2)):
        good, tenant = rng.randrange(60), rng.randrange(23)
        yield rng.choice(
            [
                [f"UPDATE goods SET price = price + 1 WHERE id % 9 = {good % 9}"],
                [f"INSERT INTO notes VALUES ({good}, 'new')"],
                [f"DELETE FROM notes WHERE good = {good}"],
                [f"DELETE FROM goods WHERE id = {good + 40}"],
                [f"UPDATE lines SET n = n + 1 WHERE tenant = {tenant}"],
                [f"INSERT INTO regions VALUES ({key}, 'region {key % 40}') ON CONFLICT DO NOTHING"],
                [
                    "BEGIN",
                    f"INSERT INTO goods VALUES ({key}, {good % 7}, 2)",
                    f"INSERT INTO lines VALUES ({tenant}, {key}, {tenant}, {key}, 3)",
                    f"UPDATE orders SET region = (SELECT max(region) FROM goods) WHERE id = {good}",
                    "COMMIT",
                ],
            ]
        )


def until(condition, timeout_s=60):
    end_s = time.monotonic() + timeout_s
    while not condition():
        assert time.monotonic() < end_s
        time.sleep(0.02)


def await_sharing(store):
    """Wait until every process on the ring owns the reference tables."""
    until(lambda: store.cluster.config().ring.has_references and not store.cluster.config().changes)


def counted(store, name):
    """Return a counter of each storage process."""
    return {x: y[name] for x, y in store.cluster.statistics().items() if x.startswith("storage/")}
