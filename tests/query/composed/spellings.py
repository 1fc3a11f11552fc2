"""Generates queries that sort, rank, group and join equal values with different spellings.

They identify rows by their keys, so a false tie or a missed one changes the result.
"""

from typing import NamedTuple

from tests.query.composed import vocabulary as words
from tests.query.composed.expressions import Term
from tests.query.composed.queries import Queries, Query


class Rows(NamedTuple):
    """Rows of the table of spellings. Those with the same `id` are identical."""

    clauses: str
    id: str
    value: Term
    partition: str
    outputs: str


class Spellings(Queries):
    def item(self, depth):
        if depth and self.chance(0.06):
            query = self.spelled_query(depth - 1)
            return self._aliased(f"({query.sql})", query.columns)
        return super().item(depth)

    def spelled_query(self, depth):
        forms = [self._first_rows, self._ranks, self._distinct_on, self._groups, self._matches]
        (form,) = self.rng.choices(forms, [2, 3, 2, 2, 3])
        columns = words.TABLES[words.SPELLED_TABLE]
        kind = self.rng.choice([*words.SPELLINGS, "numeric", "float8"])
        column = next(Term(name, kind) for name in columns if columns[name] == kind)
        return form(self._rows(depth, column), column)

    def _rows(self, depth, column):
        source, scope = self.table(words.SPELLED_TABLE)
        alias = source.rpartition(" ")[2]
        if self.chance(0.15):
            table = f"SELECT * FROM {words.SPELLED_TABLE}"
            rest = self.rng.choice([f"UNION ALL {table} WHERE k > 1", "ORDER BY id DESC LIMIT 9"])
            source = f"({table} {rest}) AS {alias}"
        if self.chance(0.2):
            item, added = self.item(depth)
            source += f" {self.rng.choice(['JOIN', 'LEFT JOIN'])} {item} ON {self.equality(scope[:2], added)}"
        value = f"{alias}.{column.sql}"
        if self.chance(0.15):
            forms = [f"coalesce({value}, {self._spelling(column.kind)})"]
            if column.kind in ("numeric", "float8", "real", "interval"):
                forms += [f"(- {value})", f"({value} + {value})"]
            value = self.rng.choice(forms)
        where = self.where(depth, scope) if self.chance(0.5) else ""
        partition = self.rng.choice([f"{alias}.{name}" for name in ("k", "id % 2", "id / 8", "f", "n")])
        # The prefix keeps the comparison from taking the string for JSON, which it compares by value.
        outputs = f"{alias}.id AS c0, ('=' || CAST({value} AS text)) AS c1"
        return Rows(f"FROM {source}{where}", f"{alias}.id", Term(value, column.kind), partition, outputs)

    def _spelling(self, kind):
        return f"CAST({self.rng.choice(words.SPELLINGS[kind])} AS {kind})"

    def _first_rows(self, rows, _):
        select, count = f"SELECT {rows.outputs} {rows.clauses}", self.rng.randint(1, 5)
        limit = self.rng.choice(["", f" LIMIT {count}", f" LIMIT {count}", f" LIMIT {count} OFFSET 2"])
        sql = f"{select} ORDER BY {self.order([rows.value.sql, rows.id])}{limit}"
        return Query(sql, ["int", "text"], is_sorted=True)

    def _ranks(self, rows, _):
        name = self.rng.choice(["rank()", "rank()", "dense_rank()", "row_number()", "count(*)"])
        keys = [rows.value.sql, rows.id] if name == "row_number()" or self.chance(0.2) else [rows.value.sql]
        window = self.rng.choice(
            [
                f"ORDER BY {self.order(keys)}",
                f"PARTITION BY {rows.partition} ORDER BY {self.order(keys)}",
                f"PARTITION BY {rows.partition} ORDER BY {self.order(keys)}",
                f"PARTITION BY {rows.value.sql} ORDER BY {self.order([rows.id])}",
            ]
        )
        sql = f"SELECT {rows.outputs}, {name} OVER ({window}) AS c2 {rows.clauses}"
        if self.chance(0.75):
            sql = (
                f"SELECT c0, c1, c2 FROM ({sql}) q WHERE c2 {self.rng.choice(['= 1', '= 1', '<= 2', '< 4'])}"
            )
        return Query(sql, ["int", "text", "int"])

    def _distinct_on(self, rows, _):
        keys = [rows.partition, rows.value.sql] if self.chance(0.7) else [rows.value.sql]
        order = self.order(dict.fromkeys([*keys, rows.id]))
        sql = f"SELECT DISTINCT ON ({keys[0]}) {rows.outputs} {rows.clauses} ORDER BY {order}"
        return Query(sql, ["int", "text"], is_sorted=True)

    def _groups(self, rows, column):
        value, first = rows.value.sql, f"SELECT min({rows.id}) AS c0"
        other = self._rows(0, column)
        operator = self.rng.choice(["UNION", "INTERSECT", "INTERSECT ALL", "EXCEPT", "EXCEPT ALL"])
        combined = f"SELECT {value} {rows.clauses} {operator} SELECT {other.value.sql} {other.clauses}"
        listing = f"string_agg(CAST({rows.id} AS text), ' ' ORDER BY {self.order([value, rows.id])})"
        sql, kinds = self.rng.choice(
            [
                (f"{first}, count(*) AS c1 {rows.clauses} GROUP BY {value}", ["int", "int"]),
                (f"{first}, count(*) AS c1 {rows.clauses} GROUP BY ROLLUP ({value})", ["int", "int"]),
                (f"{first}, count(DISTINCT {value}) AS c1 {rows.clauses}", ["int", "int"]),
                (f"{first}, {listing} AS c1 {rows.clauses} GROUP BY {rows.partition}", ["int", "text"]),
                (f"SELECT count(*) AS c0 FROM (SELECT DISTINCT {value} {rows.clauses}) q", ["int"]),
                (f"SELECT count(*) AS c0 FROM ({combined}) q", ["int"]),
            ]
        )
        return Query(sql, kinds)

    def _matches(self, rows, column):
        other, operator = self._rows(0, column), self.rng.choice(["=", "=", "=", "<", ">=", "<>"])
        left = f"(SELECT {rows.id} AS id, {rows.value.sql} AS v {rows.clauses}) a"
        right = f"(SELECT {other.id} AS id, {other.value.sql} AS v {other.clauses}) b"
        if self.chance(0.4):
            side = self.rng.choice(["JOIN", "LEFT JOIN", "FULL JOIN" if operator == "=" else "JOIN"])
            sql = f"SELECT a.id AS c0, b.id AS c1 FROM {left} {side} {right} ON a.v {operator} b.v"
            return Query(sql, ["int", "int"])
        test = self.rng.choice(
            [
                f"a.v {operator} {self._spelling(column.kind)}",
                f"a.v IN ({self._spelling(column.kind)}, {self._spelling(column.kind)})",
                f"a.v {self.rng.choice(['IN', 'NOT IN'])} (SELECT b.v FROM {right} WHERE b.id < 2)",
                f"a.v {operator} (SELECT b.v FROM {right} ORDER BY b.id LIMIT 1)",
                f"EXISTS (SELECT 1 FROM {right} WHERE b.v = a.v AND b.id < a.id)",
                f"a.id = (SELECT b.id FROM {right} WHERE b.v >= a.v ORDER BY b.v, b.id LIMIT 1)",
            ]
        )
        return Query(f"SELECT a.id AS c0 FROM {left} WHERE {test}", ["int"])
