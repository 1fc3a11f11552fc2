"""The queries whose programs are kept in ``listings.txt``, and their tables."""

from contextlib import contextmanager
from pathlib import Path

import crescando
from tests.compute.compiled import using

LISTINGS = Path(__file__).with_name("listings.txt")

QUERIES = {
    "Groups": "SELECT upper(kind), sum(cents) FROM sales WHERE id > 60000 AND shop <> 3 GROUP BY 1",
    "No scan": "SELECT count(*), max(cents) FROM sales",
    "First rows": "SELECT id FROM sales WHERE shop IN (1, 5) ORDER BY cents DESC LIMIT 3",
    "The general evaluator": "SELECT count(*) FROM sales WHERE sqrt(weight) > cents",
    "Distinct values": "SELECT shop, count(DISTINCT cents), min(weight) FROM sales GROUP BY shop",
    "A join in place": "SELECT region, sum(cents) FROM sales JOIN shops s ON s.id = shop GROUP BY region",
    "A join with groups": (
        "SELECT count(*) FROM sales JOIN (SELECT shop, max(cents) AS top FROM sales GROUP BY shop) best "
        "USING (shop) WHERE cents < top"
    ),
}


@contextmanager
def open_shop():
    with using("numba"), crescando.open(timeout_s=120) as store:
        store.sql("CREATE TABLE shops (id int PRIMARY KEY, region text)")
        store.sql("CREATE TABLE sales (id int PRIMARY KEY, shop int, kind text, cents int, weight float8)")
        store.sql("INSERT INTO shops SELECT x, 'r' || x % 3 FROM generate_series(0, 9) x")
        store.sql(
            "INSERT INTO sales SELECT x, x % 10, 'k' || x % 4, x % 1000, x FROM generate_series(1, 70000) x"
        )
        yield store


def listing(store, query):
    lines = store.sql(f"EXPLAIN VERBOSE {query}").column("QUERY PLAN")
    return "\n".join(lines).partition("\nLogical plan:")[0].partition("\nFallback:")[0]


def listings(store):
    """Return the contents of ``listings.txt``."""
    return "\n\n".join(f"-- {name}\n{query}\n\n{listing(store, query)}\n" for name, query in QUERIES.items())
