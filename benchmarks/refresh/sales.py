"""Two years of sales that end now, the transaction that continues them, and their dashboard."""

from collections.abc import Iterator
from dataclasses import dataclass
from datetime import UTC, datetime
from pathlib import Path
from random import Random
from typing import Any

from benchmarks.dashboards.shop import LABELS, define_macros
from benchmarks.dashboards.workload import Statement, Workload, read_templates

PANELS = read_templates(Path(__file__).with_name("panels.sql"))

_COLUMNS = {
    "customers": "id integer NOT NULL, country text, segment text, seen_at timestamptz",
    "products": "id integer NOT NULL, title text NOT NULL, category text, stock integer NOT NULL",
    "sales": "id bigint NOT NULL, customer_id integer, product_id integer NOT NULL, status text NOT NULL, "
    "channel text, amount numeric(12,2) NOT NULL, sold_at timestamptz NOT NULL",
}

_ROWS = {
    "customers": "mostly(i, 1, pick(i, 2, {country})), pick(i, 3, {segment}), NULL",
    "products": "'Product ' || i, pick(i, 4, {category}), below(i, 5, 1000)",
    "sales": "mostly(i, 6, skewed(i, 7, {customers})), skewed(i, 8, {products}), pick(i, 9, {status}), "
    "pick(i, 10, {channel}), (skewed(i, 11, 50000) + 100) / 100, arrival(i, {sales}, '{now}')",
}

# No panel reads seen_at or stock. One reads the segment, whose change affects a customer's whole history.
_TRANSACTION = r"""
\set customer random_exponential(1, {customers}, 3)
\set product random_exponential(1, {products}, 3)
\set cents random(100, 50000)
BEGIN;
UPDATE marker SET n = n + 1 RETURNING n \gset
\set sale {sales} + :n
\set recent :sale - random(1, 2000)
\set hours_late CASE WHEN :n % 100 = 1 THEN random(1, 720) ELSE 0 END
\if :n % 20 = 2
\set customer {customers} + 1 + :n / 20
INSERT INTO customers VALUES (:customer, 'US', 'retail', now());
\elif :n % 10 = 3
UPDATE customers SET seen_at = now() WHERE id = :customer;
UPDATE products SET stock = stock - 1 WHERE id = :product;
\elif :n % 200 = 4
UPDATE customers SET segment = CASE segment WHEN 'trade' THEN 'retail' ELSE 'trade' END WHERE id = :customer;
\endif
INSERT INTO sales VALUES (
    :sale, :customer, :product, 'open', 'web', :cents / 100.0, now() - :hours_late * INTERVAL '1 hour');
UPDATE sales SET status = 'shipped' WHERE id = :recent;
COMMIT;
"""


@dataclass(frozen=True)
class Sales:
    """The tables. One sale in a hundred arrives up to a month late."""

    n_rows: int

    @property
    def sizes(self) -> dict[str, int]:
        """The number of rows by table."""
        return {"customers": min(self.n_rows, 20_000), "products": 2_000, "sales": self.n_rows}

    @property
    def transaction(self) -> str:
        """The source's writes, as a pgbench script."""
        return _TRANSACTION.format(**self.sizes)

    def generate(self, duck: Any) -> None:
        """Create the tables in an empty DuckDB database."""
        define_macros(duck)
        for table, size in self.sizes.items():
            values = _ROWS[table].format(now=datetime.now(UTC), **self.sizes, **LABELS)
            duck.execute(f"CREATE TABLE {table} ({_COLUMNS[table]})")
            duck.execute(f"INSERT INTO {table} SELECT i, {values} FROM range(1, {size + 1}) r (i)")


def dashboard(number: int = 0) -> list[Statement]:
    """Return the panels. Each number has another minimum amount, so no two share a result."""
    condition = f"amount >= {2 + number / 100:.2f}"
    return [Statement(name, sql.format(filter=condition)) for name, sql in PANELS.items()]


def refreshes(seed: int, number: int = 0) -> Iterator[list[Statement]]:
    """Yield the panels of a dashboard, each time in another order."""
    rng, panels = Random(seed), dashboard(number)
    while True:
        yield rng.sample(panels, len(panels))


def for_duckdb(statement: Statement) -> Statement:
    """Return a panel with constant bounds for the column of `drop_time_zone`."""
    sql = statement.sql.replace("now()", f"TIMESTAMP '{datetime.now(UTC)}'")
    return statement._replace(sql=sql.replace("TIMESTAMPTZ", "TIMESTAMP"))


def drop_time_zone(duck: Any) -> None:
    """Store the times as plain UTC timestamps, which DuckDB truncates much faster."""
    duck.execute("ALTER TABLE sales ALTER sold_at TYPE TIMESTAMP USING make_timestamp(epoch_us(sold_at))")
    duck.execute("CHECKPOINT")


def workload(n_rows: int) -> Workload:
    """Return the tables with their dashboard."""
    return Workload(
        tables=Sales(n_rows),
        columns=_COLUMNS,
        indexes=["sales (sold_at)"],
        deck=list(PANELS),
        decks=refreshes,
        for_duckdb=for_duckdb,
        checksums=["SELECT status, count(*), sum(amount) FROM sales GROUP BY 1 ORDER BY 1"],
        scan="SELECT count(*) FROM sales WHERE amount > 9",
    )
