"""Compute the generated columns that the source does not publish, in one view for each table."""

from collections.abc import Callable, Collection
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import quoted
from crescando.catalog.names import GENERATED_VIEW
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import Relation, generation_of
from crescando_postgres.follow.derived.partition_views import partition_condition
from crescando_postgres.follow.schema.bounds import doubtful_partitions
from crescando_postgres.follow.schema.records import digest

_UNKNOWN_PARTITION = (
    "a partition has its own expression, and the store cannot identify its rows; "
    "publish the column, or set publish_via_partition_root = false"
)


class Generation(NamedTuple):
    """The source's expression and type of a column, and why the store cannot compute it, if it cannot.

    `cases` has a WHEN clause for each partition with another expression.
    """

    expression: str
    type_name: str
    problem: str = ""
    cases: tuple[str, ...] = ()

    def output(self, name: str) -> str:
        """Return the item of a select list."""
        value = f"CAST({self.expression} AS {self.type_name})"
        if self.cases:
            value = f"CAST(CASE {' '.join(self.cases)} ELSE {value} END AS {self.type_name})"
        return f"{value} AS {quoted(name)}"


class GeneratedColumns:
    """`obstacle` returns why the store cannot create a view of a query, or an empty string."""

    def __init__(self, link: Link, obstacle: Callable[[str, str], str]) -> None:
        self._link, self._obstacle = link, obstacle
        self._versions: dict[int, str] = {}
        self.known: dict[int, dict[str, Generation]] = {}
        """By the table's OID and the column's name."""

    def read(
        self, table: Relation, stored: Collection[str], published: Table | None, *, is_final: bool
    ) -> None:
        """Update what is `known` of a table with these stored columns. Raises `LockedError`.

        Unless it `is_final`, the stored table is about to change, and the result holds only until then.
        """
        partitions = published and (published.own_generations, published.links)
        version = digest(table.sql, table.generated, table.columns, list(stored), is_final, partitions)
        if self._versions.get(table.oid) != version:
            found = {}
            for name in (each for each in table.generated if each not in stored):
                own = Generation(*generation_of(self._link, table, name))
                cases = self._cases(table, name, published) if published else ()
                if cases is None:
                    found[name] = own._replace(problem=_UNKNOWN_PARTITION)
                    continue
                if not is_final and (former := self.known.get(table.oid, {}).get(name)):
                    cases = former.cases or cases  # The stored rows are still those of the former partitions.
                own = own._replace(cases=cases)
                query = f"SELECT {own.output('trial')} FROM {table.sql}"
                found[name] = own._replace(problem=self._obstacle(table.schema, query))
            self.known[table.oid], self._versions[table.oid] = found, version

    def _cases(self, table: Relation, column: str, published: Table) -> tuple[str, ...] | None:
        """Return the `Generation.cases` of a column, or None if the store cannot evaluate one."""
        cases, doubtful = [], doubtful_partitions(published)
        for own in (each for each in published.own_generations if each.column == column):
            if own.partition in doubtful or not own.digest:
                return None
            expression, type_name = generation_of(self._link, replace(table, oid=own.partition), column)
            condition = partition_condition(self._link, own.partition)
            cases.append(f"WHEN {condition} THEN CAST({expression} AS {type_name})")
        return tuple(cases)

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
