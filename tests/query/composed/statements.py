"""Generates the rows of tables, and whole statements of every form."""

from collections import Counter

from tests.query.composed import vocabulary as words
from tests.query.composed.effects import Effects
from tests.query.composed.queries import Statement, unqualified
from tests.query.composed.spellings import Spellings
from tests.query.composed.writes import Writes, key_of

FORMS = {
    "read": 44,
    "spelled_read": 10,
    "locking_read": 3,
    "random_read": 3,
    "effect": 10,
    "failure_behind_limit": 4,
    "insert_query": 5,
    "insert_values": 4,
    "update": 4,
    "delete": 3,
    "write_with_subqueries": 8,
    "locking_write": 1,
    "random_write": 1,
}
"""The methods of `Statements` that return a statement, with their shares in percent."""


def definition(table):
    columns = [f"{name} {kind}" for name, kind in words.TABLES[table].items()]
    key = ", ".join(words.KEYS.get(table, ()))
    if table == words.SERIAL_TABLE:
        columns += ["PRIMARY KEY (no)", f"UNIQUE ({key})"]
    elif key:
        columns.append(f"PRIMARY KEY ({key})")
    return f"CREATE TABLE {table} ({', '.join(columns)})"


def contents(rng, table):
    """Return the statements that give a table its rows, which can be none."""
    key, rows = words.KEYS.get(table, []), []
    values, sizes = words.VALUES, [0, 1, 5, 6, 7, 8, 9, 10, 12, 14]
    if table == words.SPELLED_TABLE:
        values, sizes = words.VALUES | words.SPELLINGS, [8, 12, 16]
    for number in range(rng.choice(sizes)):
        row = {}
        for name, kind in words.TABLES[table].items():
            if kind == "serial":
                row[name] = str(50 - number)
            else:
                row[name] = (
                    "NULL" if rng.random() < 0.15 else rng.choice(values[words.DECLARED.get(kind, kind)])
                )
        row.update(zip(key, key_of(table, number), strict=True))
        rows.append(f"({', '.join(row.values())})")
    if not key:
        rows += rows[:2]
    statements = [f"DELETE FROM {table}"]
    if rows:
        statements.append(f"INSERT INTO {table} VALUES {', '.join(rows)}")
    return statements


def _deletes_what_it_returns(returned, before, after):
    return Counter(before) == Counter(after) + Counter(returned)


def _updates_three_rows(returned, before, after):
    is_stored = Counter(after) - Counter(before) == Counter(returned)
    return is_stored and len(returned) == min(3, len(before)) and len(after) == len(before)


class Statements(Spellings, Effects, Writes):
    def form(self):
        return self.rng.choices(list(FORMS), FORMS.values())[0]

    def statement(self, form):
        return getattr(self, form)(self.rng.choice([0, 1, 1, 1, 2, 2, 3]))

    def read(self, depth):
        query = self.query(depth)
        return Statement(query.sql, query.is_sorted)

    def spelled_read(self, depth):
        query = self.spelled_query(min(depth, 2))
        return Statement(query.sql, query.is_sorted)

    def _locking_query(self, depth, table):
        """Return a query that locks rows of a table, and whose first output is that table's first column."""
        source, own = self.table(table)
        scope = own
        if self.chance(0.4):
            item, added = self.item(depth)
            source += f" {self.rng.choice(['JOIN', 'LEFT JOIN'])} {item} ON {self.equality(own, added)}"
            scope = own + added
        outputs = f"{own[0].sql} AS c0, {self.term(scope).sql} AS c1"
        sql = f"SELECT {outputs} FROM {source}{self.where(depth, scope)}"
        # Without a key, equal rows share a lock, so a limit must not separate them.
        if table in words.KEYS and self.chance(0.5):
            key = [each.sql for each in own if unqualified(each).sql in words.KEYS[table]]
            sql += f" ORDER BY {self.order(['c1', *key])} LIMIT {self.rng.choice(['1', '3', '2 OFFSET 1'])}"
        mode = self.rng.choice(["UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE"])
        alias = own[0].sql.partition(".")[0]
        return f"{sql} FOR {mode} OF {alias}{self.rng.choice(['', ' NOWAIT', ' SKIP LOCKED'])}"

    def locking_read(self, depth):
        table = self.rng.choice(list(words.TABLES))
        forms = [
            "{}",
            "{}",
            "SELECT c1, count(*) AS n FROM ({}) w GROUP BY ROLLUP (c1)",
            "WITH w AS ({}) SELECT c0, rank() OVER (ORDER BY c1) AS n FROM w",
        ]
        return Statement(self.rng.choice(forms).format(self._locking_query(depth, table)), locked=table)

    def locking_write(self, depth):
        table, item, scope, columns = self._target()
        write = self.rng.choice(
            [f"DELETE FROM {item}", f"UPDATE {item} SET {self._assignments(0, columns, scope)}"]
        )
        # PostgreSQL skips the rows that the statement has already changed, so the query must end first.
        locking = f"SELECT c0 FROM ({self._locking_query(depth, table)}) q ORDER BY c0 + 1"
        sql = f"WITH w AS MATERIALIZED ({locking}) {write} WHERE {scope[0].sql} IN (SELECT c0 FROM w)"
        return self._write(sql, table, scope)

    def random_read(self, depth):
        """Return a query whose result is fixed if each row has one volatile value of its own."""
        call = self.rng.choice(["random()", "random()", "nextval('numbers')"])
        drawn = f"SELECT q.*, {call} AS r FROM ({self.query(min(depth, 2)).sql}) q"
        forms = [
            "SELECT count(*) AS n, count(DISTINCT r) AS m FROM ({}) w WHERE r = r",
            "SELECT c0, count(*) AS n FROM ({}) w WHERE r < 0.5 OR r >= 0.5 GROUP BY ROLLUP (c0)",
            "WITH w AS ({}) SELECT a.c0 FROM w a JOIN w b ON a.r = b.r",
            "WITH w AS ({}) SELECT c0 FROM w WHERE r < 0.5 UNION ALL SELECT c0 FROM w WHERE r >= 0.5",
            "WITH w AS ({} ORDER BY r LIMIT 2) SELECT c0 FROM w EXCEPT ALL SELECT c0 FROM w",
        ]
        return Statement(self.rng.choice(forms).format(drawn))

    def random_write(self, depth):
        if self.chance(0.3):
            chosen = "(SELECT id FROM facts ORDER BY random() LIMIT 3)"
            clauses = self.rng.choice([f"FROM {chosen} q WHERE q.id = t.id", f"WHERE id IN {chosen}"])
            sql = f"UPDATE facts AS t SET f = 10 + random() {clauses} RETURNING t.*"
            return Statement(sql, table="facts", invariant=_updates_three_rows)
        table, item, scope, _ = self._target()
        test = self._test(min(depth, 2), scope, scope)
        sql = f"DELETE FROM {item} WHERE random() < 0.5 AND {test} RETURNING *"
        return Statement(sql, table=table, invariant=_deletes_what_it_returns)
