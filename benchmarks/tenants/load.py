"""The statements of the usage pages, in shuffled decks."""

import re
from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path
from random import Random

from benchmarks.dashboards.shop import DAYS
from benchmarks.dashboards.workload import Statement, Workload, read_templates
from benchmarks.tenants.product import COLUMNS, INDEXES, KINDS, Product, account_key

TEMPLATES = read_templates(Path(__file__).with_name("statements.sql"))

PERIODS = 7, 30, 30, 90, 365
"""In days."""

_CHECKSUMS = (
    "SELECT kind, count(*), sum(cost), max(created_at) FROM events GROUP BY 1 ORDER BY 1",
    "SELECT role, count(seen_at), sum(millis) FROM events JOIN members m ON m.id = member_id "
    "GROUP BY 1 ORDER BY 1",
    "SELECT status, count(*), sum(amount) FROM invoices GROUP BY 1 ORDER BY 1",
)


def constants(product: Product, rng: Random, days: int, quantile: float) -> dict[str, object]:
    """Draw the values of a template. Half of the periods reach the present, and so include new writes.

    A uniform `quantile` selects an account roughly in proportion to the square root of its size.
    """
    start = product.today - timedelta(days - 1)
    if rng.random() < 0.5:
        start -= timedelta(rng.randrange(1, DAYS - days))
    return {
        "account": account_key(int(quantile**2 * product.n_accounts) + 1),
        "start": f"{start} 00:00:00Z",
        "end": f"{start + timedelta(days)} 00:00:00Z",
        "kind": rng.choice(KINDS),
    }


def decks(product: Product, seed: int) -> Iterator[list[Statement]]:
    """Yield decks with new constants.

    So that runs do similar work, each template takes the periods in turn, and each deck has accounts of all
    sizes.
    """
    rng, n = Random(seed), len(TEMPLATES)
    for turn in count():
        deck, strata = [], rng.sample(range(n), n)
        for number, (name, template) in enumerate(TEMPLATES.items()):
            days = PERIODS[(number + turn) % len(PERIODS)]
            values = constants(product, rng, days, (strata[number] + rng.random()) / n)
            deck.append(Statement(name, template.format(**values), days))
        rng.shuffle(deck)
        yield deck


def for_duckdb(statement: Statement) -> Statement:
    """Truncate times without a time zone, which spares DuckDB the calendar library. The zone is UTC."""
    sql = re.sub(
        r"(date_trunc\('\w+'), created_at", r"\1, make_timestamp(epoch_us(created_at))", statement.sql
    )
    return statement._replace(sql=sql)


def workload(scale: float) -> Workload:
    """Return the product with its statements."""
    product = Product(scale)
    return Workload(
        tables=product,
        columns=COLUMNS,
        indexes=INDEXES,
        deck=list(TEMPLATES),
        decks=partial(decks, product),
        for_duckdb=for_duckdb,
        checksums=_CHECKSUMS,
        scan="SELECT count(*) FROM events WHERE millis > 0",
        sample_decks=2 * len(PERIODS),
        replays_on_source=True,
    )
