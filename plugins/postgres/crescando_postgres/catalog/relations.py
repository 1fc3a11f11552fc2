"""The system relations, and the functions that supply their rows.

To add a relation, declare it in `columns` and register a generator of rows with `rows_of`. The source that it
reads decides how long its rows are reused. A relation without a generator describes objects that a store
cannot have, and is empty.
"""

import re
from collections import defaultdict
from collections.abc import Callable, Iterable
from typing import Any, Literal, NamedTuple

from crescando_postgres.catalog import columns

Row = dict[str, Any]
"""Values by column name. An omitted column has its default.

A callable receives the `Session` of each statement that reads its column, and returns the value.
"""

Source = Literal["constant", "entry", "typed entry", "snapshot", "session"]
"""What a generator receives: nothing, each `Entry` in turn, the `Snapshot`, or the `Session`.

A typed entry comes with the snapshot, in which the generator may look up only the types that the entry uses.
"""


_ZEROS = {"oid": 0, "regproc": 0, "int2": 0, "int4": 0, "bool": False, "char": ""}


class Relation(NamedTuple):
    """A system relation. `columns` maps names to type names, and `kind` is its ``relkind``."""

    namespace: str
    name: str
    oid: int
    kind: str
    columns: dict[str, str]
    defaults: Row
    generators: dict[Source, list[Callable[..., Iterable[Row]]]]

    def rows(self, source: Source, *arguments: object) -> list[Row]:
        """Generate the rows that come from one source."""
        return [row for generate in self.generators.get(source, ()) for row in generate(*arguments)]


def _relation(namespace: str, name: str, oid: int, kind: str, definition: str) -> Relation:
    is_standard = namespace == "information_schema"
    words = re.sub(r"(\w+)_\*", r"\1_catalog \1_schema \1_name", definition).split()
    types = {x: y or ("text" if is_standard else "oid") for x, _, y in (x.partition(":") for x in words)}
    defaults = {column: None if is_standard else _ZEROS.get(each) for column, each in types.items()}
    return Relation(namespace, name, oid, kind, types, defaults, defaultdict(list))


RELATIONS = {
    each.name: each
    for each in (
        *(
            _relation("pg_catalog", x.split()[0], int(x.split()[1]), "r", y)
            for x, y in columns.TABLES.items()
        ),
        *(_relation("pg_catalog", x, n, "v", y) for n, (x, y) in enumerate(columns.VIEWS.items(), 12000)),
        *(
            _relation("information_schema", x, n, "v", y)
            for n, (x, y) in enumerate(columns.STANDARD.items(), 13001)
        ),
    )
}


def rows_of[G: Callable[..., Iterable[Row]]](relations: str, source: Source) -> Callable[[G], G]:
    """Return a decorator that registers a generator for space-separated relations."""

    def register(generate: G) -> G:
        for name in relations.split():
            RELATIONS[name].generators[source].append(generate)
        return generate

    return register
