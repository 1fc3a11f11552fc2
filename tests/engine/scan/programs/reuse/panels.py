"""Generate the queries of a dashboard. `{low}` and `{high}` stand for times, and `{n}` for a small number."""

from typing import NamedTuple

from tests.engine.scan.programs.harness import METHODS
from tests.engine.scan.programs.reuse.database import time_of


class Feature(NamedTuple):
    """A join or a condition, and the keys and totals that it makes available."""

    join: str = ""
    condition: str = ""
    keys: tuple[str, ...] = ()
    totals: tuple[str, ...] = ()


_SALES = Feature(
    keys=(
        "s.kind",
        "s.tag",
        "s.qty % 3",
        "s.qty > 20 + {n}",
        "upper(s.tag)",
        "left(s.batch, 2)",
        "coalesce(s.tag, 'none')",
        "date_trunc('week', s.at)",
        "extract(dow FROM s.at)",
        "to_char(s.at::date, 'Mon')",
        "CASE WHEN s.kind > {n} THEN 'high' ELSE s.tag END",
        "floor(s.rate / 50)",
        "s.price IS NULL",
        "current_user || s.kind",
    ),
    totals=(
        "count(s.qty)",
        "sum(s.qty)",
        "sum(s.big)",
        "avg(s.qty)",
        "sum(s.price)",
        "avg(s.price)",
        "sum(s.price * s.kind)",
        "sum(s.ratio)",
        "avg(s.ratio)",
        "min(s.ratio)",
        "max(s.ratio)",
        "max(s.price)",
        "min(s.at)",
        "max(s.at)",
        "min(s.batch)",
        "max(s.tag)",
        "max(upper(s.batch))",
        "count(DISTINCT s.qty)",
        "count(DISTINCT s.big)",
        "count(DISTINCT s.batch)",
        "count(DISTINCT s.rate)",
        "count(DISTINCT right(s.batch, 2))",
        "sum(DISTINCT s.qty)",
        "sum(s.qty) FILTER (WHERE s.kind = {n})",
        "bool_or(s.qty > 90)",
        "sum(s.qty) FILTER (WHERE s.at >= {high})",
        "count(CASE WHEN {low} > s.at THEN s.tag END)",
        "sum(s.kind) FILTER (WHERE s.id < 20000 + {n})",
        "stddev(s.qty)",
    ),
)
_ORDERS = {
    "keys": ("o.status", "o.fee % 3", "upper(o.status)", "date_trunc('month', o.at)"),
    "totals": ("sum(o.fee)", "max(o.status)", "count(DISTINCT o.shop)", "sum(o.fee * s.qty)"),
}
_SHOPS = {
    "keys": ("h.region", "h.size", "h.region || s.kind % 2"),
    "totals": ("sum(h.size)", "min(h.region)"),
}

JOINS = {
    "key join": Feature("{join} orders o ON o.id = s.ord", **_ORDERS),
    "join with duplicates": Feature("{join} orders o ON o.ref = s.ord AND o.fee > {n}", **_ORDERS),
    "join on two columns": Feature("{join} orders o ON o.ref = s.ord AND o.fee = s.kind", **_ORDERS),
    "joined period": Feature(
        "{join} orders o ON o.id = s.ord AND o.at >= {low} AND o.at < {high}", **_ORDERS
    ),
    "snowflake": Feature("{join} orders o ON o.id = s.ord {join} shops h ON h.id = o.shop", **_SHOPS),
    "snowflake with a period": Feature(
        "JOIN orders o ON o.ref = s.ord {join} shops h ON h.id = o.shop", "o.at > {low}", **_SHOPS
    ),
    "string join": Feature("{join} shops h ON h.batch = s.batch", **_SHOPS),
    "computed join": Feature("{join} shops h ON h.id = s.ord / 64", **_SHOPS),
    "unordered join": Feature("{join} tags t ON t.tag = s.tag", "", ("t.family",), ("sum(t.weight)",)),
    "self join": Feature("{join} sales p ON p.id = s.ord", "", ("p.tag", "p.kind"), ("sum(p.qty)",)),
    "grouped subquery": Feature(
        "{join} (SELECT ref, sum(fee) AS fees, max(status) AS status FROM orders WHERE at >= {low} "
        "GROUP BY ref) g ON g.ref = s.ord",
        "",
        ("g.fees % 4", "g.status"),
        ("sum(g.fees)",),
    ),
    "grouped self join": Feature(
        "{join} (SELECT batch, max(qty) AS most FROM sales WHERE at < {high} GROUP BY batch) g "
        "ON g.batch = s.batch",
        "",
        ("g.most % 3",),
        ("sum(g.most)",),
    ),
}
SUBQUERIES = {
    "semi join": "EXISTS (SELECT 1 FROM orders e WHERE e.ref = s.ord AND e.fee > s.kind)",
    "semi join with a period": "s.ord IN (SELECT id FROM orders WHERE at <= {high} AND status <> 's1')",
    "nested semi join": "s.ord IN (SELECT ref FROM orders WHERE shop IN "
    "(SELECT id FROM shops WHERE size > {n}))",
    "anti join": "NOT EXISTS (SELECT 1 FROM orders e WHERE e.id = s.ord AND e.at > {low} AND e.fee > 5)",
    "NOT IN": "s.batch NOT IN (SELECT batch FROM shops WHERE size < 2 + {n})",
    "scalar subquery": "s.qty > (SELECT max(size) FROM shops e WHERE e.batch = s.batch)",
}
_FILTERS = (
    "s.kind <> {n}",
    "s.kind = {n}",
    "s.qty > 10 * {n}",
    "s.tag IN ('t{n}', 't5', 'new1')",
    "s.batch LIKE '%{n}%'",
    "s.ratio < {n}.5",
    "(s.kind = {n} OR s.qty < 30)",
    "s.price >= {n}00.125",
    "s.batch >= 'b{n}'",
    "(current_user = 'west' OR s.kind > 0)",
    "extract(hour FROM s.at) < 12",
    "s.at::date > '2024-03-0{n}'",
)
_PERIODS = (
    "s.at >= {low} AND s.at < {high}",
    "s.at BETWEEN {low} AND {high}",
    "s.at > {low}",
    "s.at <= {high}",
    "s.ord >= {first} / 8",
    "true",
)
_OUTER = {
    "window": "SELECT *, sum(n) OVER (ORDER BY n) FROM ({}) q",
    "ranking": "SELECT * FROM (SELECT *, rank() OVER (ORDER BY n DESC) AS r FROM ({}) q) w WHERE r <= 3",
    "totals of totals": "SELECT count(*), sum(n), max(v0::text) FROM ({}) q",
    "HAVING": "{} HAVING count(*) % 3 > 0",
}


class Panel:
    """A query whose bounds move. `features` names what it combines."""

    def __init__(self, rng, n_sales):
        self._rng, self._n_sales, self.method = rng, n_sales, rng.choice([None, None, *METHODS])
        self.features = []
        joined = self._choose(JOINS, 0.5) or Feature()
        conditions = [rng.choice(_PERIODS), joined.condition, self._choose(SUBQUERIES, 0.2)]
        conditions += rng.sample(_FILTERS, rng.choice([0, 0, 1, 2]))
        keys = [
            rng.choice(rng.choice([_SALES.keys, joined.keys or _SALES.keys]))
            for _ in range(rng.choice([0, 0, 1, 1, 1, 1, 2]))
        ]
        totals = rng.sample(joined.totals, bool(joined.totals)) + rng.sample(
            _SALES.totals, rng.choice([1, 1, 2])
        )
        outputs = [f"{x} AS k{n}" for n, x in enumerate(keys)] + [
            f"{x} AS v{n}" for n, x in enumerate(totals)
        ]
        join = joined.join.replace("{join}", rng.choice(["JOIN", "LEFT JOIN"]))
        sql = f"SELECT {', '.join(outputs)}, count(*) AS n FROM sales s {join}"
        sql += " WHERE " + " AND ".join(filter(None, conditions))
        if keys:
            sql += " GROUP BY " + ", ".join(str(n + 1) for n in range(len(keys)))
            sql = (self._choose(_OUTER, 0.3) or "{}").format(sql)
        self._template = sql
        self._jump()

    def _choose(self, choices, probability):
        if self._rng.random() >= probability:
            return None
        self.features.append(name := self._rng.choice(list(choices)))
        return choices[name]

    def _jump(self):
        self._low = int(self._n_sales * self._rng.uniform(-0.05, 0.35))
        self._high = int(self._n_sales * self._rng.uniform(0.7, 1.1))

    def next_statement(self):
        rng = self._rng
        if rng.random() < 0.02:
            self._jump()
        distance = rng.choice([1, 10, 10, 100, 100, 1_000])
        self._low += rng.randint(-distance // 2, distance)
        self._high += rng.randint(-distance // 2, distance)
        n = 2 if rng.random() < 0.1 else 1
        return self._template.format(low=time_of(self._low), high=time_of(self._high), first=self._low, n=n)
