"""Generates the transactions and schema changes of the large tables, as lists of statements."""

from tests.query.composed.large.tables import TABLES, UNIQUE_CARD, definition

_KEYED = [name for name, table in TABLES.items() if table.key]


def _inserting(name, *rows):
    return f"INSERT INTO {name} VALUES {', '.join(f'({each})' for each in rows)}"


class Changes:
    def __init__(self, values):
        self._values, self._rng = values, values.rng
        self._next_order = values.sizes["orders"]

    def transaction(self):
        weights = {
            self._update: 8,
            self._delete: 2,
            self._insert: 3,
            self._change_key: 2,
            self._replace_row: 2,
            self._place_order: 2,
            self._pay: 2,
            self._cancel_order: 1,
        }
        forms = self._rng.choices(list(weights), list(weights.values()), k=self._rng.choice([1, 1, 1, 3]))
        return [sql for form in forms for sql in form()]

    def _table(self):
        return self._rng.choice([*TABLES, "accounts", "orders", "orders", "items", "events"])

    def _value(self, name, column):
        return self._values.at(name, column, self._values.position())

    def _few_rows(self, name):
        if TABLES[name].key and self._rng.random() < 0.4:
            return " AND ".join(f"{column} = {self._value(name, column)}" for column in TABLES[name].key)
        column, start = self._rng.choice(list(TABLES[name].ordered)), self._values.position()
        if self._rng.random() < 0.4:
            start = self._rng.random()  # The bounds of these rows are still narrow.
        end = start + self._rng.choice([3, 20, 150]) / self._values.sizes["items"]
        low, high = (self._values.at(name, column, each) for each in (start, end))
        return f"{column} BETWEEN {low} AND {high}"

    def _update(self):
        name, assignments = self._table(), []
        free = [each for each in TABLES[name].columns if each not in TABLES[name].key]
        for column in self._rng.sample(free, self._rng.randint(1, len(free))):
            is_null = self._rng.random() < 0.15 and (name, column) not in self._values.without_nulls
            value = "NULL" if is_null else self._value(name, column)
            if column == "k" and self._rng.random() < 0.5:
                value = "k + 300"  # This widens the column's encoding.
            elif column == "s" and self._rng.random() < 0.5:
                value = f"'a{self._rng.randrange(1000)}'"
            assignments.append(f"{column} = {value}")
        return [f"UPDATE {name} SET {', '.join(assignments)} WHERE {self._few_rows(name)}"]

    def _delete(self):
        name = self._table()
        return [f"DELETE FROM {name} WHERE {self._few_rows(name)}"]

    def _insert(self):
        name, n_rows = self._table(), self._rng.choice([1, 1, 5, 80])
        table, action = TABLES[name], "DO NOTHING"
        if table.key and n_rows == 1:
            copied = ", ".join(f"{each} = excluded.{each}" for each in table.columns if each not in table.key)
            action = f"({', '.join(table.key)}) DO UPDATE SET {copied}"
        rows = (self._values.row(name, self._values.position()) for _ in range(n_rows))
        return [f"{_inserting(name, *rows)} ON CONFLICT {action}"]

    def _change_key(self):
        """Give a row the key of another, so that the references to that one get a new partner."""
        name = self._rng.choice(_KEYED)
        column = self._rng.choice(["account", "card"]) if name == "accounts" else TABLES[name].key[0]
        old, new = self._value(name, column), self._value(name, column)
        return [
            f"DELETE FROM {name} WHERE {column} = {new}",
            f"UPDATE {name} SET {column} = {new} WHERE {column} = {old}",
        ]

    def _replace_row(self):
        name, position = self._rng.choice(_KEYED), self._values.position()
        column = TABLES[name].key[0]
        return [
            f"DELETE FROM {name} WHERE {column} = {self._values.at(name, column, position)}",
            _inserting(name, self._values.row(name, position)),
        ]

    def _place_order(self):
        self._next_order += 1
        given = {"ord": self._next_order, "line": 0, "amount": self._value("orders", "amount")}
        position = self._next_order / self._values.sizes["orders"]
        return [
            _inserting(name, self._values.row(name, position, **given))
            for name in ("orders", "items", "events")
        ]

    def _pay(self):
        change = (
            f"SET amount = amount + {self._rng.randint(1, 99)} WHERE ord = {self._value('orders', 'ord')}"
        )
        return [f"UPDATE orders {change}", f"UPDATE items {change} AND line = 0"]

    def _cancel_order(self):
        order = self._value("orders", "ord")
        return [f"DELETE FROM {name} WHERE ord = {order}" for name in ("items", "orders")]

    def _hot_rows(self, name, share):
        column, middle = next(iter(TABLES[name].ordered)), self._rng.choice(self._values.hot[:2])
        low, high = (self._values.at(name, column, middle + x) for x in (-share / 2, share / 2))
        return f"{column} BETWEEN {low} AND {high}"

    def first_nulls(self):
        """Set some values to NULL in most of the columns that have none."""
        columns = self._values.without_nulls
        chosen, columns[:] = columns[len(columns) // 3 :], columns[: len(columns) // 3]
        return [f"UPDATE {name} SET {x} = NULL WHERE {self._hot_rows(name, 0.02)}" for name, x in chosen]

    def growth(self):
        """Store values far beyond the bounds of their columns, and hundreds of new strings."""
        rng, statements = self._rng, []
        for name, table in TABLES.items():
            free = [each for each in table.columns if each not in (*table.key, "card")]
            far = rng.choice([-1, 1]) * rng.choice([2, 10, 40])
            values = {each: self._values.at(name, each, far) for each in free} | {"k": far * 700}
            if "s" in free:
                values["s"] = f"'{rng.choice('Amz')}{rng.randrange(100)}' || {next(iter(table.ordered))}"
            assignments = ", ".join(f"{x} = {values[x]}" for x in free if rng.random() < 0.6 or x == "k")
            statements.append(f"UPDATE {name} SET {assignments} WHERE {self._hot_rows(name, 0.05)}")
            if table.key:
                statements.append(f"{_inserting(name, self._values.row(name, far))} ON CONFLICT DO NOTHING")
        return statements

    def purge(self):
        """Delete enough old rows for their segments to be compacted."""
        name = self._rng.choice(["products", "accounts", "orders", "items", "events"])
        column, start = next(iter(TABLES[name].ordered)), self._rng.uniform(0, 0.4)
        low, high = (self._values.at(name, column, each) for each in (start, start + 0.5))
        return [f"DELETE FROM {name} WHERE {column} BETWEEN {low} AND {high} AND k <> 1"]

    def schema_change(self):
        """Return DDL that leaves the names and order of the columns as they are."""
        large = self._rng.choice(["accounts", "orders", "items"])
        small = self._rng.choice(["regions", "products"])
        refill = _inserting(small, *self._values.rows(small))
        forms = [
            [f"ALTER TABLE {large} DROP COLUMN k", f"ALTER TABLE {large} ADD COLUMN k int DEFAULT 2"],
            [f"ALTER TABLE {large} ALTER COLUMN k TYPE bigint USING k + 1"],
            ["ALTER TABLE events ALTER COLUMN ord TYPE bigint"],
            ["ALTER TABLE accounts DROP CONSTRAINT one_card"],
            [UNIQUE_CARD],
            [f"TRUNCATE {small}", refill],
            [f"DROP TABLE {small}", definition(small), refill],
        ]
        return self._rng.choice(forms)
