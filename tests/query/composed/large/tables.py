"""The large tables and their rows.

Every value is derived from a *position* in the history, from 0 to 1. Rows, writes and conditions at nearby
positions therefore concern each other, whatever the size of the tables.
"""

from datetime import datetime, timedelta
from typing import NamedTuple

from tests.query.composed import vocabulary as words


class Table(NamedTuple):
    share: float
    """Its rows, relative to those of the largest table."""
    key: list[str]
    ordered: dict[str, str]
    """The types of the columns that increase with the position."""
    scattered: dict[str, str]

    @property
    def columns(self):
        return self.ordered | self.scattered


TABLES = {
    "regions": Table(0, ["region"], {"region": "text"}, {"k": "int", "s": "text"}),
    "products": Table(1 / 64, ["product"], {"product": "int"}, {"s": "text", "n": "numeric", "k": "int"}),
    "accounts": Table(
        1 / 8,
        ["account"],
        {"account": "int", "card": "bigint", "d": "date"},
        {"region": "text", "g": "grade", "b": "boolean", "k": "smallint"},
    ),
    "orders": Table(
        1 / 2,
        ["ord"],
        {"ord": "bigint", "tz": "timestamptz", "ts": "timestamp"},
        {"account": "int", "amount": "numeric(8,2)", "s": "text", "k": "int"},
    ),
    "items": Table(
        1,
        ["ord", "line"],
        {"ord": "bigint", "d": "date"},
        {"line": "int", "product": "int", "amount": "numeric(8,2)", "f": "float8", "k": "int"},
    ),
    "events": Table(
        1,
        [],
        {"ord": "int", "tz": "timestamptz", "level": "float8"},
        {"line": "int", "card": "bigint", "s": "text", "j": "jsonb", "k": "int"},
    ),
}


class Reference(NamedTuple):
    child: str
    parent: str
    columns: list[str]


REFERENCES = [
    Reference("accounts", "regions", ["region"]),
    Reference("orders", "accounts", ["account"]),
    Reference("items", "orders", ["ord"]),
    Reference("items", "products", ["product"]),
    Reference("events", "orders", ["ord"]),
    Reference("events", "items", ["ord", "line"]),
    Reference("events", "accounts", ["card"]),
]
UNIQUE_CARD = "ALTER TABLE accounts ADD CONSTRAINT one_card UNIQUE (card)"
FOREIGN_KEYS = [
    "ALTER TABLE items ADD FOREIGN KEY (ord) REFERENCES orders ON DELETE CASCADE ON UPDATE CASCADE",
    "ALTER TABLE orders ADD FOREIGN KEY (account) REFERENCES accounts ON DELETE SET NULL ON UPDATE CASCADE",
]
"""The other references can always dangle."""

_START, _HISTORY = datetime.fromisoformat("2023-01-01"), timedelta(days=730)


def definition(name):
    table = TABLES[name]
    columns = [f"{column} {kind}" for column, kind in table.columns.items()]
    if table.key:
        columns.append(f"PRIMARY KEY ({', '.join(table.key)})")
    return f"CREATE TABLE {name} ({', '.join(columns)})"


class Values:
    """Draws literals. Most positions are within `radius` of one of the `hot` ones."""

    def __init__(self, rng, n_rows):
        self.rng = rng
        self.sizes = {name: max(int(n_rows * table.share), 12) for name, table in TABLES.items()}
        self.hot = [rng.random(), rng.random(), 1]
        self.radius = 20 / self.sizes["orders"]
        free = [(name, x) for name, table in TABLES.items() for x in table.columns if x not in table.key]
        self.without_nulls = rng.sample(free, len(free) // 2)
        """The tables and columns that get their first NULL from `Changes.first_nulls`."""

    def position(self):
        if self.rng.random() < 0.2:
            return self.rng.uniform(-0.1, 1.2)
        return self.rng.choice(self.hot) + self.rng.uniform(-self.radius, self.radius)

    def at(self, table, column, position):
        match column:
            case "region":
                return f"'r{int(position * self.sizes['regions']):02}'"
            case "product":
                return str(int(position * self.sizes["products"]) * 1009 - 5000)
            case "account":
                return str(int(position * self.sizes["accounts"]))
            case "card":
                return str(int(position * self.sizes["accounts"]) * 1_000_000_007)
            case "ord":
                return str(int(position * self.sizes["orders"]))
            case "line":
                return str(self.rng.randrange(3))
            case "d":
                return f"'{(_START + position * _HISTORY).date()}'"
            case "ts":
                return f"'{(_START + position * _HISTORY).replace(microsecond=0)}'"
            case "tz":
                return f"'{_START + position * _HISTORY}+00'"
            case "level":
                return str(int(position * 4000) / 4 - 100)
            case "amount":
                return f"{position * 500 - 20:.2f}"
        kind = TABLES[table].columns[column]
        return self.rng.choice(words.VALUES[words.DECLARED.get(kind, kind)])

    def row(self, name, position, **given):
        """Return the literals of a row. One row in 100 is late, and references are skewed."""
        table, random, values = TABLES[name], self.rng.random, []
        lateness = random() / 4 if random() < 0.01 else 0
        for column in table.columns:
            if column in given:
                values.append(str(given[column]))
            elif column in table.key or (name, column) == ("accounts", "card"):
                values.append(self.at(name, column, position))
            elif (name, column) not in self.without_nulls and random() < 0.05:
                values.append("NULL")
            else:
                own = position - lateness if column in table.ordered else random() ** 2
                values.append(self.at(name, column, own))
        return ",".join(values)

    def rows(self, name):
        """Return the initial rows of a table."""
        size = self.sizes[name]
        return [self.row(name, (n + 0.5) / size, line=n % 2) for n in range(size)]
