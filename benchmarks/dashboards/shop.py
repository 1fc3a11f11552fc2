"""The shop's tables: two years of facts that end today, and the transaction that continues them."""

from collections.abc import Mapping
from dataclasses import dataclass, field
from datetime import UTC, date, datetime
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any

DAYS = 730

COLUMNS = {
    "customers": "id integer NOT NULL, name varchar(80) NOT NULL, email text, country varchar(2), "
    "segment text, born date, created_at timestamptz NOT NULL",
    "products": "id integer NOT NULL, title text NOT NULL, category text, price numeric(10,2) NOT NULL, "
    "rating double precision",
    "orders": "id bigint NOT NULL, customer_id integer, status varchar(20) NOT NULL, channel text, "
    "total numeric(12,2) NOT NULL, discount double precision, gift boolean NOT NULL, "
    "created_at timestamptz NOT NULL, shipped_at timestamptz",
    "order_items": "id bigint NOT NULL, order_id bigint NOT NULL, product_id integer NOT NULL, "
    "quantity integer NOT NULL, price numeric(10,2) NOT NULL",
    "events": "id bigint NOT NULL, customer_id integer, kind text NOT NULL, host text NOT NULL, "
    'millis integer, props jsonb, "at" timestamptz NOT NULL',
}

INDEXES = (
    "orders (customer_id, created_at)",
    "orders (created_at)",
    "order_items (order_id)",
    "order_items (product_id)",
    "events (customer_id)",
    "events (at)",
)

LABELS = {
    "country": ["US", "DE", "FR", "JP", "BR", "GB", "IN", "CA"],
    "segment": ["retail", "trade", "public"],
    "category": ["Tea", "Cups", "Books", "Tools", "Toys", "Seeds"],
    "status": ["shipped", "paid", "open", "returned"],
    "channel": ["web", "app", "store"],
    "kind": ["view", "cart", "buy", "error"],
    "host": [f"web{n}" for n in range(8)],
}
"""The values of the string columns, the most frequent first."""

# Each macro takes the row's number and a salt, so the rows do not depend on DuckDB's threads.
_MACROS = f"""
CREATE TYPE jsonb AS JSON;
CREATE MACRO uniform(i, salt) AS hash(i * 64 + salt) / 2 ** 64;
CREATE MACRO below(i, salt, n) AS floor(uniform(i, salt) * n)::BIGINT;
CREATE MACRO skewed(i, salt, n) AS floor(uniform(i, salt) ** 2 * n)::BIGINT + 1;
CREATE MACRO pick(i, salt, labels) AS labels[skewed(i, salt, len(labels))];
CREATE MACRO mostly(i, salt, x) AS CASE WHEN uniform(i, salt) > 0.03 THEN x END;
CREATE MACRO days_late(i) AS CASE WHEN uniform(i, 60) < 0.01 THEN 30 * uniform(i, 61) ELSE 0 END;
CREATE MACRO arrival(i, n, today) AS today::TIMESTAMPTZ
    - to_microseconds((((n - i + uniform(i, 62)) / n * {DAYS} + days_late(i)) * 86400e6)::BIGINT);
"""

_ROWS = {
    "customers": "'Customer ' || i, 'c' || i || '@shop.example', mostly(i, 1, pick(i, 2, {country})), "
    "pick(i, 3, {segment}), DATE '1960-01-01' + below(i, 4, 15000)::INT, arrival(i, {customers}, '{today}')",
    "products": "'Product ' || i, mostly(i, 5, pick(i, 6, {category})), (below(i, 7, 9000) + 99) / 100, "
    "below(i, 8, 41) / 8",
    "orders": "mostly(i, 9, skewed(i, 10, {customers})), pick(i, 11, {status}), "
    "mostly(i, 12, pick(i, 13, {channel})), (skewed(i, 14, 50000) + 100) / 100, "
    "nullif(below(i, 15, 9), 0) / 4, uniform(i, 16) < 0.06, arrival(i, {orders}, '{today}') AS created, "
    "mostly(i, 17, created + to_microseconds(below(i, 18, 6e11)))",
    "order_items": "(i - 1) * {orders} // {order_items} + 1, skewed(i, 19, {products}), skewed(i, 20, 4), "
    "(below(i, 21, 9000) + 99) / 100",
    "events": "mostly(i, 22, skewed(i, 23, {customers})), pick(i, 24, {kind}), pick(i, 25, {host}), "
    "mostly(i, 26, skewed(i, 27, 1500)), json_object('page', '/p/' || skewed(i, 28, 40), "
    "'value', below(i, 29, 500), 'device', json_object('os', pick(i, 30, ['ios', 'android', 'linux']))), "
    "arrival(i, {events}, '{today}')",
}

_TRANSACTION = r"""
\set customer random_exponential(1, {customers}, 3)
\set product random_exponential(1, {products}, 3)
\set cents random(100, 9000)
\set age random(1, 2000)
BEGIN;
UPDATE marker SET n = n + 1 RETURNING n \gset
\set order {orders} + :n
INSERT INTO orders VALUES (:order, :customer, 'open', 'web', :cents / 20.0, NULL, false, now(), NULL);
INSERT INTO order_items SELECT {order_items} + 2 * :n + k, :order, :product, k, :cents / 100.0
    FROM generate_series(1, 2) k;
INSERT INTO events VALUES ({events} + :n, :customer, 'buy', 'web0', :age, jsonb_build_object(
    'page', '/p/1', 'value', :cents % 500, 'device', jsonb_build_object('os', 'ios')), now());
\set recent :order - :age
UPDATE orders SET status = 'shipped', shipped_at = now() WHERE id = :recent;
\if :n % 10 = 0
UPDATE customers SET segment = (ARRAY{segment})[:age % 3 + 1] WHERE id = :customer;
UPDATE products SET price = :cents / 100.0 WHERE id = :product;
\endif
COMMIT;
"""

_SIZES = {
    "customers": 50_000,
    "products": 5_000,
    "orders": 1_000_000,
    "order_items": 2_400_000,
    "events": 1_600_000,
}


def define_macros(duck: Any) -> None:
    """Prepare an empty DuckDB database for generating rows."""
    duck.execute("SET GLOBAL TimeZone = 'UTC'; SET enable_progress_bar = false")
    duck.execute(_MACROS)


@dataclass(frozen=True)
class Shop:
    """A shop with five million facts at scale 1. One in a hundred arrives up to a month late."""

    scale: float = 1.0
    is_shuffled: bool = False
    today: date = field(default_factory=lambda: datetime.now(UTC).date())

    @property
    def sizes(self) -> dict[str, int]:
        """The number of rows by table."""
        return {table: max(round(rows * self.scale), 50) for table, rows in _SIZES.items()}

    @property
    def transaction(self) -> str:
        """The source's writes, as a pgbench script."""
        return _TRANSACTION.format(**self.sizes, **LABELS)

    def generate(self, duck: Any) -> None:
        """Create the tables in an empty DuckDB database."""
        define_macros(duck)
        order = "hash(i)" if self.is_shuffled else "i"
        for table, size in self.sizes.items():
            values = _ROWS[table].format(today=self.today, **self.sizes, **LABELS)
            duck.execute(f"CREATE TABLE {table} ({COLUMNS[table]})")
            duck.execute(
                f"INSERT INTO {table} SELECT i, {values} FROM range(1, {size + 1}) r (i) ORDER BY {order}"
            )


def copy_tables(duck: Any, link: Any, tables: Mapping[str, str] = COLUMNS) -> None:
    """Copy DuckDB's tables through a PostgreSQL connection, and add their primary keys."""
    with TemporaryDirectory() as folder:
        path = Path(folder, "rows.csv")
        for table, columns in tables.items():
            duck.table(table).write_csv(str(path), header=False)
            with link.transaction(), path.open("rb") as file:  # Frozen rows leave VACUUM little to do.
                link.execute(f"CREATE TABLE {table} ({columns})")
                with link.cursor().copy(f"COPY {table} FROM STDIN (FORMAT csv, FREEZE)") as copy:
                    while block := file.read(1 << 20):
                        copy.write(block)
            link.execute(f"ALTER TABLE {table} ADD PRIMARY KEY (id)")
