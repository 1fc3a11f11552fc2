"""The functions of a source, which the entry of its mirror records as one of its `options`."""

from collections.abc import Mapping, Sequence
from functools import lru_cache

import msgspec
from msgspec import Struct, field

from crescando.catalog.names import SOURCE_FUNCTIONS
from crescando.schema import TableSchema

BUILT_IN_SCHEMA = "pg_catalog"
"""Its functions are recorded only if they compete with others of their name, and have no query."""


class Parameter(Struct, frozen=True, array_like=True):
    """An input or output. Its type and its default are in PostgreSQL's dialect, and its name is optional."""

    name: str
    type_name: str
    default: str = ""


class SourceFunction(Struct, frozen=True, omit_defaults=True):
    """One overload.

    Attributes
    ----------
    outputs : tuple of Parameter
        The result, or its fields if it `returns_row`.
    query : str
        The body, in PostgreSQL's dialect.
    search_path : str or None
        The path for the names in the body, unless that of the caller applies.
    problem : str
        Why the function has no `query`.
    is_parsed : bool
        Whether the source stores the body as a tree, whose names it has resolved.
    is_procedural : bool
        Whether the query is that of a ``RETURN`` in PL/pgSQL.
    differences : tuple of str
        The causes for which each call is refused, because of what a parsed body or a default uses.
    ignored_settings : tuple of str
        The names in its other SET clauses, which matter only to a body that reads their values.
    callers : tuple of str or None
        The names of the roles that have ``EXECUTE`` on the source, unless ``PUBLIC`` has.
    """

    schema: str
    name: str
    parameters: tuple[Parameter, ...] = ()
    outputs: tuple[Parameter, ...] = ()
    is_variadic: bool = False
    is_strict: bool = False
    returns_row: bool = False
    returns_set: bool = False
    query: str = ""
    search_path: str | None = None
    problem: str = ""
    is_parsed: bool = False
    is_procedural: bool = False
    differences: tuple[str, ...] = field(default=(), name="warnings")
    ignored_settings: tuple[str, ...] = ()
    oid: int = 0
    callers: tuple[str, ...] | None = None

    @property
    def settings(self) -> tuple[str, ...]:
        """The names in its SET clauses."""
        return self.ignored_settings if self.search_path is None else ("search_path", *self.ignored_settings)

    @property
    def is_built_in(self) -> bool:
        """Whether it is one of PostgreSQL's own. Users can add others to its schema."""
        return self.schema == BUILT_IN_SCHEMA and not (self.query or self.problem)

    def __str__(self) -> str:
        return f"{self.schema}.{self.name}({', '.join(each.type_name for each in self.parameters)})"


def encode_functions(functions: Sequence[SourceFunction]) -> str:
    """Return the value of the option `SOURCE_FUNCTIONS`, which is empty if there are none."""
    return msgspec.json.encode(functions).decode() if functions else ""


def functions_of(mirror: TableSchema) -> Mapping[str, Sequence[SourceFunction]]:
    """Return the overloads of each name, both with and without its schema."""
    return _by_name(dict(mirror.options).get(SOURCE_FUNCTIONS, "[]"))


@lru_cache(maxsize=8)
def _by_name(encoded: str) -> Mapping[str, Sequence[SourceFunction]]:
    found: dict[str, list[SourceFunction]] = {}
    for each in msgspec.json.decode(encoded, type=list[SourceFunction]):
        found.setdefault(each.name, []).append(each)
        found.setdefault(f"{each.schema}.{each.name}", []).append(each)
    return found
