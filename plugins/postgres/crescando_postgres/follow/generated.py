"""Compute the generated columns that the source does not publish, in one view for each table."""

from __future__ import annotations

from collections.abc import Callable, Collection
from typing import NamedTuple

from crescando.catalog.constraints import quoted
from crescando.catalog.names import GENERATED_VIEW
from crescando_postgres.follow.driver import Link
from crescando_postgres.follow.records import digest
from crescando_postgres.follow.relations import Relation, generation_of


class Generation(NamedTuple):
    """The source's expression and type of a column, and why the store cannot compute it, if it cannot."""

    expression: str
    type_name: str
    problem: str = ""

    def output(self, name: str) -> str:
        """Return the item of a select list."""
        return f"CAST({self.expression} AS {self.type_name}) AS {quoted(name)}"


class GeneratedColumns:
    """`obstacle` returns why the store cannot create a view of a query, or an empty string."""

    def __init__(self, link: Link, obstacle: Callable[[str, str], str]) -> None:
        self._link, self._obstacle = link, obstacle
        self._versions: dict[int, str] = {}
        self.known: dict[int, dict[str, Generation]] = {}
        """By the table's OID and the column's name."""

    def read(self, table: Relation, stored: Collection[str], *, is_final: bool) -> None:
        """Update what is `known` of a table with these stored columns. Raises `LockedError`.

        Unless it `is_final`, the stored table is about to change, and the result holds only until then.
        """
        version = digest(table.sql, table.generated, table.columns, list(stored), is_final)
        if self._versions.get(table.oid) != version:
            found = {}
            for name in (each for each in table.generated if each not in stored):
                own = Generation(*generation_of(self._link, table, name))
                query = f"SELECT {own.output('trial')} FROM {table.sql}"
                found[name] = own._replace(problem=self._obstacle(table.schema, query))
            self.known[table.oid], self._versions[table.oid] = found, version

    def view(self, table: Relation, stored: Collection[str]) -> Relation:
        """Return the view of a table, under the negative of its OID. Its `version` is its query."""
        computed = {name: each for name, each in self.known.get(table.oid, {}).items() if not each.problem}
        columns = {
            x: y for x, y in zip(table.numbers, table.columns, strict=True) if y in stored or y in computed
        }
        outputs = (
            computed[name].output(name) if name in computed else quoted(name) for name in columns.values()
        )
        query, name = f"SELECT {', '.join(outputs)} FROM {table.sql}", table.name + GENERATED_VIEW
        names, numbers = tuple(columns.values()), tuple(columns)
        return Relation(-table.oid, table.schema, name, "v", query, names, numbers, (table.oid,), table.keys)
