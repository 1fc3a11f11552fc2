"""Classifies and translates statements."""

from __future__ import annotations

from collections.abc import Mapping, Sequence
from dataclasses import dataclass

from crescando.schema import ColumnDef, TableSchema
from crescando_postgres.dialect.lexer import tokens
from crescando_postgres.types import Field, field_of

_SYSTEM = {"version", "current_setting", "set_config", "current_user", "current_schema", "current_database"}


@dataclass(frozen=True, slots=True)
class Translated:
    """A statement in crescando's SQL. `parameter_oids` has one entry per parameter, 0 if it is unknown."""

    kind: str
    tag: str
    sql: str
    n_parameters: int = 0
    parameter_oids: tuple[int, ...] = ()
    is_write: bool = False

    def fields(self, columns: Sequence[ColumnDef]) -> tuple[Field, ...]:
        """Return PostgreSQL's names and types for the columns of the result."""
        return tuple(map(field_of, columns))


class Translator:
    """Translates statements."""

    def translate(
        self, text: str, schemas: Mapping[str, TableSchema], parameter_oids: Sequence[int] = ()
    ) -> Translated:
        """Translate one statement. `parameter_oids` are the types that the client declared, or 0."""
        found = tokens(text)
        if not found:
            return Translated("empty", "", "")
        words = [each.value for each in found if each.kind == "word"] + ["", ""]
        n = max((int(each.value) for each in found if each.kind == "parameter"), default=0)
        kind, tag = "other", words[0].upper()
        if words[0] in ("select", "with", "values", "table"):
            is_system = any(x.startswith("pg_") or x in _SYSTEM for x in words)
            kind, tag = "catalog" if is_system else "query", "SELECT"
        elif words[0] in ("insert", "update", "delete", "explain"):
            kind = words[0]
        elif words[0] in ("create", "alter", "drop"):
            kind, tag = "ddl", f"{tag} {words[1].upper()}"
        elif words[0] in ("truncate", "vacuum", "analyze", "comment"):
            kind = "ddl"
        return Translated(kind, tag, text, n, (0,) * n, kind in ("insert", "update", "delete", "ddl"))
