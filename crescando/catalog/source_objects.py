"""What can give a statement another meaning on a source, which the entry of its mirror records.

The names of types are in PostgreSQL's dialect, and qualified unless they are built in.
"""

from collections.abc import Mapping
from functools import lru_cache
from typing import Literal

import msgspec
from msgspec import Struct, field

from crescando.catalog.names import DATABASE, ROW_SECURITY, SECURED, SOURCE_CAVEATS, SOURCE_OBJECTS
from crescando.catalog.source_functions import SourceFunction
from crescando.catalog.sources import mirror_entries
from crescando.schema import TableSchema

NameKind = Literal["relation", "type", "collation"]


class Cast(Struct, frozen=True):
    """A cast that the source defines. Its `context` is that of ``pg_cast``."""

    source: str
    target: str
    context: str

    def __str__(self) -> str:
        return f"from {self.source} to {self.target}"


class OperatorClass(Struct, frozen=True):
    """A class that the source defines as the default of a type, and by which it sorts or groups."""

    name: str
    type_name: str


class SourceObjects(Struct, frozen=True, omit_defaults=True):
    """The value of the option `SOURCE_OBJECTS`. Tables and views have their stored names.

    Attributes
    ----------
    namesakes : dict
        By kind, each name that several schemas have, with those schemas.
    operators : dict
        By symbol, the source's own operators, and the built-in ones that compete with them.
    parameter_domains : tuple of str
        The domains that a function takes, and ``citext``. The store has only their base types.
    domain_columns : dict
        By relation and column, a type that is one of those, or an array of one.
    checked_domains, collated_domains : tuple of pairs
        The schema and the name of each domain with constraints, or with a collation of its own.
    enum_sizes : tuple of pairs
        Each enum with the number of its labels. The store's type can also have former ones.
    unpublished_columns : dict
        By followed table, the columns that the store does not receive.
    unset_settings : tuple of str
        The custom settings that views or functions read, and that the source's server is known to lack.
    secured_tables : tuple of str
        Those with row-level security, in a store that 0.8.0 has written. Later ones have `ROW_SECURITY`.
    """

    schemas: tuple[str, ...] = ()
    namesakes: dict[NameKind, dict[str, tuple[str, ...]]] = {}
    casts: tuple[Cast, ...] = ()
    operators: dict[str, tuple[SourceFunction, ...]] = {}
    operator_classes: tuple[OperatorClass, ...] = ()
    parameter_domains: tuple[str, ...] = ()
    domain_columns: dict[str, dict[str, str]] = {}
    checked_domains: tuple[tuple[str, str], ...] = ()
    collated_domains: tuple[tuple[str, str], ...] = ()
    enum_sizes: tuple[tuple[str, int], ...] = ()
    unpublished_columns: dict[str, tuple[str, ...]] = {}
    unset_settings: tuple[str, ...] = ()
    secured_tables: tuple[str, ...] = ()

    def schemas_with(self, kind: NameKind, name: str) -> tuple[str, ...]:
        """Return the schemas that have a name, if there are several."""
        return self.namesakes.get(kind, {}).get(name, ())

    def encode(self) -> str:
        """Return it as JSON."""
        return msgspec.json.encode(self, order="deterministic").decode()


def objects_of(mirror: TableSchema) -> SourceObjects:
    """Return what the entry of a mirror records."""
    return _decoded(dict(mirror.options).get(SOURCE_OBJECTS, "{}"))


@lru_cache(maxsize=8)
def _decoded(encoded: str) -> SourceObjects:
    return msgspec.json.decode(encoded, type=SourceObjects)


def secured_names(catalog: Mapping[str, TableSchema]) -> set[str]:
    """Return the names of the relations that have row-level security on their source."""
    marked = {name for name, each in catalog.items() if (ROW_SECURITY, SECURED) in each.options}
    return marked.union(*(objects_of(each).secured_tables for each in mirror_entries(catalog, DATABASE)))


class Caveats(Struct, omit_defaults=True):
    """What decides whether a query may run, and has the result that it would have on the source.

    Attributes
    ----------
    differences : set of str
        The causes for which it is refused; see `source_refusals`.
    settings : set of str
        The settings on which it depends.
    collations : set of str or None
        The collations on which it depends, if they are known.
    functions : set of int
        The OIDs of the source's functions that it calls.
    without_children : set of int
        The stable ids of the tables whose child tables or missing partitions it does not read.
    """

    differences: set[str] = field(default_factory=set, name="warnings")
    settings: set[str] = set()
    collations: set[str] | None = None
    functions: set[int] = set()
    without_children: set[int] = set()

    @staticmethod
    def of(view: TableSchema) -> Caveats:
        """Return those of a view's own query, without those of the views that it reads."""
        return msgspec.json.decode(dict(view.options).get(SOURCE_CAVEATS, "{}"), type=Caveats)

    def encode(self) -> str:
        """Return the value of the option `SOURCE_CAVEATS`."""
        return msgspec.json.encode(self, order="deterministic").decode()


_FIXES = {
    "cast": "write the conversion as an expression, or run the statement on the source",
    "operator": "write OPERATOR(pg_catalog.{}) to choose a built-in one, or run the statement on the source",
    "operator class": "sort or group by a value of another type",
}


def replacement_cause(kind: str, name: object, symbol: str = "") -> str:
    """Return why a statement may not use a cast, an operator or an operator class of the source."""
    fix = _FIXES[kind].format(symbol)
    return f"the source's {kind} {name} does not apply here, so the result can differ; {fix}"
