"""Names as PostgreSQL's clients write them, and where a session looks for them."""

import re
import secrets
from collections.abc import Container, Mapping, Sequence
from functools import lru_cache
from typing import NamedTuple

from msgspec import Struct
from msgspec.structs import replace

from crescando.catalog.constraints import quoted
from crescando.catalog.names import (
    BUILT_IN_DATABASES,
    DATABASE,
    DATABASE_ENTRY,
    SCHEMA,
    TEMPORARY_NUMBERS,
    Namespace,
)
from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.tree import Node, start_of

DEFAULT_SETTING = '"$user", public'
TEMPORARY = "pg_temp"
"""Stands for the session's own temporary schema."""


def split_names(string: str, separator: str) -> list[str] | None:
    """Return the identifiers of a list, or None if it is malformed."""
    part = rf'"(?:[^"]|"")*+"|[^\s"{separator}][^\s{separator}]*+'
    if not re.fullmatch(rf"\s*+(?:(?:{part})\s*+(?:[{separator}]\s*+(?:{part})\s*+)*+)?", string):
        return None
    return [
        each[1:-1].replace('""', '"') if each[0] == '"' else re.sub("[A-Z]+", lambda x: x[0].lower(), each)
        for each in re.findall(part, string)
    ]


def setting_of(items: Sequence[str]) -> str:
    """Return the value that ``SET search_path`` assigns. Each of its items is one name."""
    return ", ".join(x if re.fullmatch("[a-z_][a-z0-9_]*", x) else quoted(x) for x in items)


class Name(NamedTuple):
    """A name with the qualifiers that were written, and its position for errors."""

    local: str
    schema: str = ""
    database: str = ""
    position: int = 0

    @classmethod
    def of(cls, node: Node) -> Name:
        """Return the name in a ``table`` or ``type`` node, or in a result of `PostgresParser.relation`."""
        return cls(node.name, node.db, node.text("catalog"), start_of(node) + 1)

    @classmethod
    def parse(cls, string: str) -> Name:
        """Return the name in a string such as the input of ``regclass``."""
        if not (parts := split_names(string, ".")):
            raise PostgresError("42602", "invalid name syntax")
        if len(parts) > 3:
            raise PostgresError("42601", f"improper relation name (too many dotted names): {string:.200}")
        database, schema, local = ["", "", *parts][-3:]
        return cls(local, schema, database)

    def __str__(self) -> str:
        return f"{self.schema}.{self.local}" if self.schema else self.local


class SearchPath(Struct, frozen=True, cache_hash=True):
    """A session's database, the items of its ``search_path``, and what else gives its statements a meaning.

    `temporary` is its temporary schema. It is empty until that is needed, so that sessions share their plans.
    `role` is the OID of `user`, who owns new objects; it is 0 for a built-in login.
    `database_id` distinguishes the database from a later one of its name; it is -1 for a built-in one.
    `alias` is the name of a source, if the session has connected to the followed tables by it.
    `date_order` is that of its ``DateStyle``, and `escapes_bytes` whether its ``bytea_output`` is ``escape``.
    `ignored` names the settings that would have another value on the source, which the store cannot apply.
    `exposed` has the values of the settings that the source's views have read; see `reader_values`.
    """

    database: str = DATABASE
    items: tuple[str, ...] = ("$user", SCHEMA)
    user: str = DATABASE
    temporary: str = ""
    role: int = 0
    database_id: int = -1
    alias: str = ""
    date_order: str = "MDY"
    escapes_bytes: bool = False
    ignored: tuple[str, ...] = ()
    exposed: tuple[tuple[str, str | None], ...] = ()

    def with_setting(self, setting: str) -> SearchPath:
        """Return the path for a value of ``search_path``."""
        if (items := split_names(setting, ",")) is None:
            raise PostgresError("22023", f'invalid value for parameter "search_path": "{setting:.100}"')
        return _interned(replace(self, items=tuple(items)))

    def with_database_id(self, catalog: Mapping[str, TableSchema]) -> SearchPath:
        """Return the path for the database that has its name now."""
        entry = None if self.database in BUILT_IN_DATABASES else catalog.get(DATABASE_ENTRY + self.database)
        return replace(self, database_id=entry.id) if entry else self

    def with_temporary(self) -> SearchPath:
        """Return the path with a new temporary schema."""
        return replace(self, temporary=f"{TEMPORARY}_{secrets.choice(TEMPORARY_NUMBERS)}")

    def namespace(self, schema: str) -> Namespace:
        """Return the schema that a qualifier means, whether or not it exists."""
        return Namespace(self.database, (self.temporary or schema) if schema == TEMPORARY else schema)

    def listed(self, *, implicit: bool = False) -> list[Namespace]:
        """Return the schemas in the order of search; `implicit` adds those that need not be listed."""
        return list(_listed(self, implicit))

    def has(self, namespace: Namespace, catalog: Container[str]) -> bool:
        """Return whether a schema exists for this session."""
        if namespace.is_temporary and namespace.schema != self.temporary:
            return False
        return namespace.schema in SYSTEM_SCHEMAS or namespace.exists_in(catalog)

    def current_schemas(self, catalog: Container[str], *, implicit: bool = False) -> list[str]:
        """Return the value of ``current_schemas()``."""
        return [each.schema for each in self.listed(implicit=implicit) if self.has(each, catalog)]


@lru_cache(maxsize=1024)
def _listed(path: SearchPath, implicit: bool) -> tuple[Namespace, ...]:
    first = [each for each in (TEMPORARY, "pg_catalog") if implicit and each not in path.items]
    schemas = (path.user if each == "$user" else each for each in (*first, *path.items) if each)
    return tuple(dict.fromkeys(map(path.namespace, schemas)))


@lru_cache(maxsize=1024)
def _interned(path: SearchPath) -> SearchPath:
    """Let caches compare the paths of different sessions by identity."""
    return path
