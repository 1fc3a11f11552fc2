"""What the harness needs to know about a load. `benchmarks.tenants` supplies another one than the shop's."""

import re
from collections.abc import Callable, Iterator, Mapping, Sequence
from dataclasses import dataclass
from pathlib import Path
from typing import Any, NamedTuple, Protocol


class Statement(NamedTuple):
    """One execution."""

    name: str
    sql: str
    days: int = 0


class Tables(Protocol):
    """Generated tables, each with the primary key ``id``."""

    @property
    def sizes(self) -> dict[str, int]:
        """The number of rows by table."""

    @property
    def transaction(self) -> str:
        """The source's writes, as a pgbench script that increments the marker once."""

    def generate(self, duck: Any) -> None:
        """Create the tables in an empty DuckDB database."""


@dataclass(frozen=True)
class Workload:
    """Tables, and the statements that read them."""

    tables: Tables
    columns: Mapping[str, str]
    """The column definitions by table."""
    indexes: Sequence[str]
    """The source's indexes."""
    deck: Sequence[str]
    """The names of the statements in one deck."""
    decks: Callable[[int], Iterator[list[Statement]]]
    """Yields shuffled decks with new constants, given a seed."""
    for_duckdb: Callable[[Statement], Statement]
    checksums: Sequence[str]
    """Queries whose results reflect all writes."""
    scan: str
    """A query that the compiled kernels execute."""
    sample_decks: int = 1
    """The number of decks whose answers are compared, and on which the peers' best settings are chosen."""
    replays_on_source: bool = False
    """Whether the source is fast enough to repeat the statements of each run."""


def for_peers(statement: Statement) -> Statement:
    """Remove a join condition that is never true, for which both peers would compare all pairs of rows."""
    return statement._replace(sql=re.sub(r" or \S+ is null and \S+ is null", "", statement.sql))


def read_templates(path: Path) -> dict[str, str]:
    """Return the statements of a file by name. Each takes one line, after a comment with its name."""
    return dict(re.findall(r"^-- (.*)\n(.*);$", path.read_text("utf-8"), re.MULTILINE))
