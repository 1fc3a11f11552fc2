"""The statements that the clients run, in shuffled decks."""

from collections.abc import Iterator
from datetime import timedelta
from functools import partial
from itertools import count
from pathlib import Path
from random import Random
from typing import NamedTuple

from benchmarks.dashboards import duck
from benchmarks.dashboards.shop import COLUMNS, DAYS, INDEXES, LABELS, Shop
from benchmarks.dashboards.workload import Statement, Workload, read_templates

TEMPLATES = read_templates(Path(__file__).with_name("statements.sql"))

AD_HOC = "Ad hoc"
"""The name of the statements that draw their tables, filters and groups too."""

DECK = [*TEMPLATES, *[AD_HOC] * (len(TEMPLATES) // 2)]

PERIODS = 1, 7, 30, 365, 2 * DAYS
"""In days. The last includes all rows."""


class _Facts(NamedTuple):
    source: str
    time: str
    columns: list[str]
    measures: list[str]


_FACTS = [
    _Facts(
        "orders f",
        "f.created_at",
        ["f.status", "f.channel", "c.country", "c.segment"],
        ["count(*)", "sum(f.total)", "avg(f.total)", "max(f.total)", "count(DISTINCT f.customer_id)"],
    ),
    _Facts(
        "order_items i JOIN orders f ON f.id = i.order_id",
        "f.created_at",
        ["f.status", "f.channel", "c.country", "c.segment", "p.category"],
        ["count(*)", "sum(i.quantity)", "sum(i.quantity * i.price)", "avg(i.price)"],
    ),
    _Facts(
        "events f",
        "f.at",
        ["f.kind", "f.host", "c.country", "c.segment"],
        ["count(*)", "avg(f.millis)", "max(f.millis)", "count(*) FILTER (WHERE f.millis > {amount})"],
    ),
]

_DIMENSIONS = {
    "c.": "JOIN customers c ON c.id = f.customer_id",
    "p.": "JOIN products p ON p.id = i.product_id",
}

_CHECKSUMS = (
    "SELECT status, count(*), sum(total), max(shipped_at) FROM orders GROUP BY 1 ORDER BY 1",
    "SELECT count(*), sum(i.price * p.price) FROM order_items i JOIN products p ON p.id = product_id",
    "SELECT segment, sum(millis) FROM events JOIN customers c ON c.id = customer_id GROUP BY 1 ORDER BY 1",
)


def constants(shop: Shop, rng: Random, days: int) -> dict[str, object]:
    """Draw the values of a template. Half of the periods reach the present, and so include new writes."""
    since = shop.today - timedelta(days)
    if days > DAYS or rng.random() < 0.5:
        start, end = since, shop.today + timedelta(1)
    else:
        start = since - timedelta(rng.randrange(DAYS - days))
        end = start + timedelta(days)
    day = shop.today - timedelta(rng.randrange(1, DAYS))
    return {
        **{name: rng.choice(labels) for name, labels in LABELS.items()},
        **{name: rng.randint(1, shop.sizes[f"{name}s"]) for name in ("customer", "product", "order")},
        "start": f"{start} 00:00:00",
        "end": f"{end} 00:00:00",
        "since": f"{since} 00:00:00",
        "days": days,
        "day": day,
        "next_day": day + timedelta(1),
        "step": min(300 * days, 86_400),
        "grain": "hour" if days == 1 else "day" if days <= 30 else "month",
        "amount": rng.randrange(50, 400),
        "width": rng.choice([10, 25, 50, 75]),
        "number": rng.randrange(10, 50),
        "few": rng.randrange(1, 10),
    }


def _ad_hoc_template(rng: Random) -> str:
    facts = rng.choice(_FACTS)
    filtered = rng.sample(facts.columns, rng.randrange(3))
    others = [each for each in facts.columns if each not in filtered]
    keys = rng.sample([*others, f"date_trunc('{{grain}}', {facts.time})"], rng.randint(1, 2))
    used = {each[:2] for each in filtered + keys}
    joins = [join for prefix, join in _DIMENSIONS.items() if prefix in used]
    conditions = [f"{facts.time} >= '{{start}}Z'", f"{facts.time} < '{{end}}Z'"]
    conditions += [f"{each} = '{{{each[2:]}}}'" for each in filtered]
    outputs = keys + rng.sample(facts.measures, rng.randint(1, 2))
    return (
        f"SELECT {', '.join(outputs)} FROM {' '.join([facts.source, *joins])} "
        f"WHERE {' AND '.join(conditions)} GROUP BY {', '.join(keys)}"
    )


def decks(shop: Shop, seed: int) -> Iterator[list[Statement]]:
    """Yield decks with new constants. Each template takes the periods in turn, so runs do similar work."""
    rng = Random(seed)
    for turn in count():
        deck = []
        for number, name in enumerate(DECK):
            template = _ad_hoc_template(rng) if name == AD_HOC else TEMPLATES[name]
            days = PERIODS[(number + turn) % len(PERIODS)]
            deck.append(Statement(name, template.format(**constants(shop, rng, days)), days))
        rng.shuffle(deck)
        yield deck


def workload(scale: float, is_shuffled: bool = False) -> Workload:
    """Return the shop with its statements. The source of shuffled rows runs no queries."""
    shop = Shop(scale, is_shuffled)
    return Workload(
        tables=shop,
        columns=COLUMNS,
        indexes=() if is_shuffled else INDEXES,
        deck=DECK,
        decks=partial(decks, shop),
        for_duckdb=duck.spelled,
        checksums=_CHECKSUMS,
        scan="SELECT count(*) FROM orders WHERE gift",
    )
