"""Generates inserts, upserts, updates and deletes."""

from tests.query.composed import vocabulary as words
from tests.query.composed.expressions import Term, listed, of_kind
from tests.query.composed.queries import Queries, Query, Statement, selected, unqualified


class Writes(Queries):
    def _target(self, tables=tuple(words.TABLES)):
        """Return a table, its FROM item, its scope, and some of the columns that are not in its key."""
        table = self.rng.choice(tables)
        item, scope = self.table(table)
        free = [each for each in map(unqualified, scope) if each.sql not in words.KEYS.get(table, ())]
        return table, item, scope, self.some(free, 2)

    def _write(self, sql, table, scope):
        if self.chance(0.5):
            sql += self._returning(scope)
        return Statement(sql, table=table)

    def _returning(self, scope):
        outputs = f"{self.key(scope).sql} AS c0, {self.term(scope).sql} AS c1"
        if "SELECT" in outputs:  # The store refuses a subquery here.
            outputs = f"{scope[0].sql} AS c0"
        return f" RETURNING {outputs}"

    def _inserting(self, sql, table, scope, columns, *, is_sorted):
        """Complete an insert. If its input has a total order, its returned rows must have that order."""
        if not is_sorted or self.chance(0.1):
            return self._write(sql, table, scope)
        sql += f"{self._returning(scope)}, {listed(columns)}"
        if table in words.KEYS:
            sql += f", {', '.join(words.KEYS[table])}"
        if table == words.SERIAL_TABLE:
            sql += ", no"
        if "ON CONFLICT" in sql and self.chance(0.4):
            sql += ", xmax = 0 AS is_new"
        return Statement(sql, is_sorted=True, table=table)

    def _on_conflict(self, table, columns, scope, subqueries=()):
        scope = [*scope, *(each._replace(sql=f"excluded.{each.sql}") for each in columns), *subqueries]
        update = f"UPDATE SET {self._assignments(0, columns, scope)}{self.where(0, scope)}"
        return f" ON CONFLICT ({', '.join(words.KEYS[table])}) DO {update if self.chance(0.7) else 'NOTHING'}"

    def insert_query(self, depth):
        table, item, scope, columns = self._target()
        kinds = [each.kind for each in columns]
        query = self._many_rows(kinds) if self.chance(0.05) else self.query(depth, kinds)
        if table not in words.KEYS:
            if self.chance(0.5):
                query = self._sorted(query, has_limit=False)
            sql = f"INSERT INTO {item} ({listed(columns)}) {query.sql}"
            return self._inserting(sql, table, scope, columns, is_sorted=query.is_sorted)
        key, outputs, has_conflicts = words.KEYS[table], ", ".join(query.columns), self.chance(0.75)
        number = f"{0 if has_conflicts else 100} + 2 * row_number() OVER (ORDER BY {outputs})"
        numbers = ", ".join(f"{number} AS {name}" for name in key)
        sql = (
            f"INSERT INTO {item} ({', '.join(key)}, {listed(columns)}) "
            f"SELECT {numbers}, {outputs} FROM ({query.sql}) q WHERE TRUE"
        )
        # The values of a serial column depend on the order of the rows.
        is_sorted = table == words.SERIAL_TABLE or self.chance(0.7)
        if is_sorted:
            sql += f" ORDER BY {self.order([self.rng.choice(list(query.columns)), key[0]])}"
        if has_conflicts:
            sql += self._on_conflict(table, columns, scope)
        return self._inserting(sql, table, scope, columns, is_sorted=is_sorted)

    def _many_rows(self, kinds):
        """Return more rows than the 1,024 of a small insert."""
        outputs = [Term(self.scalar([Term("(g.c0 % 7)", "int")], kind, depth=2), kind) for kind in kinds]
        return Query(f"SELECT {selected(outputs)} FROM generate_series(1, 1100) AS g (c0)", kinds)

    def insert_values(self, _):
        table, item, scope, columns = self._target([*words.TABLES, words.SERIAL_TABLE, words.SERIAL_TABLE])
        n_rows = self.rng.choice([2, 3, 5, 8, 40])
        rows = [[self.literal(each.kind) for each in columns] for _ in range(n_rows)]
        return self._insert_rows(table, item, scope, columns, rows)

    def _insert_rows(self, table, item, scope, columns, rows, subqueries=()):
        key = words.KEYS.get(table, [])
        has_conflicts = bool(key) and self.chance(0.7)
        first = 0 if has_conflicts else 100
        numbers = self.rng.sample(range(first, first + 2 * len(rows) + 8), len(rows))
        values = [[*key_of(table, number), *row] for number, row in zip(numbers, rows, strict=True)]
        names = ", ".join([*key, listed(columns)])
        sql = f"INSERT INTO {item} ({names}) VALUES " + ", ".join(f"({', '.join(row)})" for row in values)
        if has_conflicts:
            sql += self._on_conflict(table, columns, scope, subqueries)
        return self._inserting(sql, table, scope, columns, is_sorted=True)

    def _assignments(self, depth, columns, scope):
        def value(kind):
            if depth and self.chance(0.3):
                return self.value(depth - 1, kind, scope).sql
            return self.scalar(scope, kind, depth=2)

        return ", ".join(f"{each.sql} = {value(each.kind)}" for each in columns)

    def update(self, depth):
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

    def delete(self, depth):
        table, item, scope, _ = self._target()
        clauses = self.where(depth, scope)
        if self.chance(0.5):
            source, inner = self.source(depth)
            clauses = f" USING {source}{self.where(0, inner, scope)}"
        return self._write(f"DELETE FROM {item}{clauses}", table, scope)

    def write_with_subqueries(self, depth):
        """Return a write that converts, compares or computes with the values of uncorrelated subqueries."""
        table, item, scope, columns = self._target()
        depth = min(depth, 2) // 2
        if self.chance(0.06):
            # Only a numeric without a scale keeps all the digits of a converted float.
            value = self._subquery(0, self.rng.choice(["real", "float8"]), (), is_inexact=True)
            return Statement(f"UPDATE prices SET n = {value.sql}", table="prices")
        if self.chance(0.25):
            rows = [[self._assigned(depth, each.kind, ()) for each in columns]]
            if self.chance(0.5):
                rows.append([self.literal(each.kind) for each in columns])
            subqueries = [self._subquery(0, columns[0].kind, ())] * 3
            return self._insert_rows(table, item, scope, columns, rows, subqueries)
        is_delete, where = self.chance(0.25), ""
        if is_delete or self.chance(0.3):
            column, operator = self.rng.choice(scope), self.rng.choice(["=", "<>", "<", ">="])
            where = f" WHERE {column.sql} {operator} {self._computed(depth, column.kind, scope)}"
        if is_delete:
            return self._write(f"DELETE FROM {item}{where}", table, scope)
        assignments = ", ".join(f"{each.sql} = {self._assigned(depth, each.kind, scope)}" for each in columns)
        return self._write(f"UPDATE {item} SET {assignments}{where}", table, scope)

    def _assigned(self, depth, kind, row):
        others = words.ASSIGNABLE.get(kind)
        if not others or self.chance(0.5):
            return self._computed(depth, kind, row)
        return self._subquery(depth, self.rng.choice(others), row, is_inexact=kind != "text").sql

    def _computed(self, depth, kind, row):
        """Return a subquery, or a form with subqueries among its operands."""
        if self.chance(0.3):
            return self._subquery(depth, kind, row).sql
        forms = [each for each in words.SCALARS[kind] if set(self.operands(each)) <= {"any", *self.kinds}]
        form = self.rng.choice(forms if forms and self.chance(0.8) else words.CONDITIONALS)
        chosen = {"same": kind, "any": self.rng.choice(self.kinds)}
        kinds = [chosen.get(each, each) for each in self.operands(form)] or [kind]
        nested = self.rng.randrange(len(kinds))
        operands = [
            self._subquery(depth, each, row).sql if n == nested else self.scalar(row, each, depth=0)
            for n, each in enumerate(kinds)
        ]
        return self.with_operands(form, operands)

    def _subquery(self, depth, kind, row, *, is_inexact=False):
        """Return an uncorrelated scalar subquery, or a CASE that keeps one from failing."""
        if depth and self.chance(0.3):
            return self.value(depth - 1, kind, ())
        if kind.endswith("[]") and self.chance(0.3):
            item, _ = self.table("facts")
            return Term(
                f"ARRAY(SELECT {'k' if kind == 'int[]' else 's'} FROM {item} ORDER BY 1 LIMIT 3)", kind
            )
        sources = [self.table(name) for name in words.TABLES]
        item, scope = self.rng.choice([each for each in sources if of_kind(each[1], kind)])
        value, rows = self.rng.choice(of_kind(scope, kind)).sql, f"FROM {item}{self.where(0, scope)}"
        if is_inexact and kind in ("real", "float8"):
            value = f"({value} + CAST(16.35 AS {kind}))"  # Its digits depend on the type that is converted.
        if self.chance(0.3):
            return Term(self._guarded_subquery(Term(value, kind), rows, row), kind)
        if kind in words.ORDERED_TYPES and self.chance(0.5):
            return Term(f"(SELECT {self.rng.choice(['min', 'max'])}({value}) {rows})", kind)
        return Term(f"(SELECT {value} {rows} ORDER BY 1 LIMIT 1)", kind)

    def _guarded_subquery(self, value, rows, row):
        count, otherwise = f"(SELECT count(*) {rows})", self.scalar(row, value.kind, depth=0)
        guarded = [f"{count} = 1 THEN (SELECT {value.sql} {rows})"]
        if value.kind == "int":
            none = f"{rows} {'AND' if ' WHERE ' in rows else 'WHERE'} {value.sql} > 4"
            guarded.append(f"EXISTS (SELECT 1 {none}) THEN (SELECT 100 / count(*) {none})")
        if row:
            # No row has such a value in its first column.
            guarded.append(f"{row[0].sql} < -5 THEN (SELECT {value.sql} {rows})")
        return f"(CASE WHEN {self.rng.choice(guarded)} ELSE {otherwise} END)"


def key_of(table, number):
    """Return the values of a key, if the table has one. Different numbers give different keys."""
    parts = {0: [], 1: [number], 2: divmod(number, 3)}[len(words.KEYS.get(table, ()))]
    return list(map(str, parts))
