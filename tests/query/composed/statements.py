"""Generates the rows of tables, and whole statements: queries, locks, writes and volatile calls."""

from collections import Counter
from collections.abc import Callable
from typing import NamedTuple

from tests.query.composed import vocabulary as words
from tests.query.composed.expressions import listed
from tests.query.composed.queries import Queries, unqualified


class Statement(NamedTuple):
    template: str
    is_sorted: bool = False
    table: str | None = None
    """The table that it writes."""
    invariant: Callable | None = None
    """For a random write, a test of the returned rows and the table's rows before and after it."""
    locked: str | None = None
    """The table whose row locks are compared."""


def definition(table):
    columns = [f"{name} {kind}" for name, kind in words.TABLES[table].items()]
    if table in words.KEYS:
        columns.append(f"PRIMARY KEY ({', '.join(words.KEYS[table])})")
    return f"CREATE TABLE {table} ({', '.join(columns)})"


def contents(rng, table):
    """Return the statements that give a table its rows, which can be none."""
    key, rows = words.KEYS.get(table, []), []
    for number in range(rng.choice([0, 1, 5, 6, 7, 8, 9, 10, 12, 14])):
        row = {
            name: "NULL" if rng.random() < 0.15 else rng.choice(words.VALUES[words.DECLARED.get(kind, kind)])
            for name, kind in words.TABLES[table].items()
        }
        if key:
            row.update(zip(key, divmod(number, 3) if len(key) == 2 else [number], strict=True))
        rows.append(f"({', '.join(map(str, row.values()))})")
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


class Statements(Queries):
    def statement(self):
        weights = {
            self._read: 74,
            self._locking_read: 4,
            self._insert: 5,
            self._update: 5,
            self._delete: 5,
            self._locking_write: 1,
            self._random_read: 4,
            self._random_write: 2,
        }
        (form,) = self.rng.choices(list(weights), list(weights.values()))
        return form(self.rng.choice([0, 1, 1, 1, 2, 2, 3]))

    def _read(self, depth):
        query = self.query(depth)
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

    def _locking_read(self, depth):
        table = self.rng.choice(list(words.TABLES))
        forms = [
            "{}",
            "{}",
            "SELECT c1, count(*) AS n FROM ({}) w GROUP BY ROLLUP (c1)",
            "WITH w AS ({}) SELECT c0, rank() OVER (ORDER BY c1) AS n FROM w",
        ]
        return Statement(self.rng.choice(forms).format(self._locking_query(depth, table)), locked=table)

    def _locking_write(self, depth):
        table, item, scope, columns = self._target()
        write = self.rng.choice(
            [f"DELETE FROM {item}", f"UPDATE {item} SET {self._assignments(0, columns, scope)}"]
        )
        # PostgreSQL skips the rows that the statement has already changed, so the query must end first.
        locking = f"SELECT c0 FROM ({self._locking_query(depth, table)}) q ORDER BY c0 + 1"
        sql = f"WITH w AS MATERIALIZED ({locking}) {write} WHERE {scope[0].sql} IN (SELECT c0 FROM w)"
        return self._write(sql, table, scope)

    def _target(self):
        """Return a table, its FROM item, its scope, and some of the columns that are not in its key."""
        table = self.rng.choice(list(words.TABLES))
        item, scope = self.table(table)
        free = [each for each in map(unqualified, scope) if each.sql not in words.KEYS.get(table, ())]
        return table, item, scope, self.some(free, 2)

    def _write(self, sql, table, scope):
        if self.chance(0.5):
            outputs = f"{self.key(scope).sql} AS c0, {self.term(scope).sql} AS c1"
            if "SELECT" not in outputs:  # The store refuses a subquery here.
                sql += f" RETURNING {outputs}"
        return Statement(sql, table=table)

    def _insert(self, depth):
        table, item, scope, columns = self._target()
        query = self.query(depth, [each.kind for each in columns])
        if table not in words.KEYS:
            return self._write(f"INSERT INTO {item} ({listed(columns)}) {query.sql}", table, scope)
        key, outputs = ", ".join(words.KEYS[table]), ", ".join(query.columns)
        numbers = ", ".join(f"2 * row_number() OVER (ORDER BY {outputs})" for _ in words.KEYS[table])
        proposed = [each._replace(sql=f"excluded.{each.sql}") for each in columns]
        update = (
            f"UPDATE SET {self._assignments(0, columns, scope + proposed)}{self.where(0, scope + proposed)}"
        )
        sql = (
            f"INSERT INTO {item} ({key}, {listed(columns)}) SELECT {numbers}, {outputs} FROM ({query.sql}) q "
            f"WHERE TRUE ON CONFLICT ({key}) DO {self.rng.choice(['NOTHING', update])}"
        )
        return self._write(sql, table, scope)

    def _assignments(self, depth, columns, scope):
        def value(kind):
            if depth and self.chance(0.3):
                return self.value(depth - 1, kind, scope).sql
            return self.scalar(scope, kind, depth=2)

        return ", ".join(f"{each.sql} = {value(each.kind)}" for each in columns)

    def _update(self, depth):
        table, item, scope, columns = self._target()
        clauses = self.where(depth, scope)
        if depth and self.chance(0.5):
            # The grouping gives each row at most one partner.
            source, inner = self.source(depth - 1)
            value, key = self.aggregate(inner), self.scalar(inner, "int")
            groups = f"SELECT {key} AS c0, {value.sql} AS c1 FROM {source} GROUP BY 1"
            clauses = f" FROM ({groups}) g WHERE g.c0 = {self.scalar(scope, 'int')}"
            scope = [*self.some(scope, 2), value._replace(sql="g.c1")]
        return self._write(
            f"UPDATE {item} SET {self._assignments(depth, columns, scope)}{clauses}", table, scope
        )

    def _delete(self, depth):
        table, item, scope, _ = self._target()
        clauses = self.where(depth, scope)
        if self.chance(0.5):
            source, inner = self.source(depth)
            clauses = f" USING {source}{self.where(0, inner, scope)}"
        return self._write(f"DELETE FROM {item}{clauses}", table, scope)

    def _random_read(self, depth):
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

    def _random_write(self, depth):
        if self.chance(0.3):
            chosen = "(SELECT id FROM facts ORDER BY random() LIMIT 3)"
            clauses = self.rng.choice([f"FROM {chosen} q WHERE q.id = t.id", f"WHERE id IN {chosen}"])
            sql = f"UPDATE facts AS t SET f = 10 + random() {clauses} RETURNING t.*"
            return Statement(sql, table="facts", invariant=_updates_three_rows)
        table, item, scope, _ = self._target()
        test = self._test(min(depth, 2), scope, scope)
        sql = f"DELETE FROM {item} WHERE random() < 0.5 AND {test} RETURNING *"
        return Statement(sql, table=table, invariant=_deletes_what_it_returns)
