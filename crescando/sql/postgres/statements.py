"""Classifies one statement and translates it, without a cache."""

from __future__ import annotations

import re
from collections.abc import Callable, Mapping, Sequence, Set
from dataclasses import dataclass, field, replace
from typing import Any

from crescando.errors import PostgresError
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.postgres.cursor import spaced
from crescando.sql.postgres.ddl import Definitions
from crescando.sql.postgres.fields import Field
from crescando.sql.postgres.lexer import tokens
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import TEXT
from crescando.sql.postgres.values import Value, scalar

_WRITES = ("insert", "update", "delete")
_QUERIES = ("select", "with", "values", "table", "(")
_DEFINITIONS = ("create", "alter", "drop", "truncate", "vacuum", "analyze", "analyse", "reindex", "comment")
# fmt: off
_OTHERS = frozenset({
    "abort", "begin", "call", "checkpoint", "close", "cluster", "commit", "copy", "deallocate", "declare",
    "discard", "do", "end", "execute", "fetch", "grant", "import", "listen", "load", "lock", "merge", "move",
    "notify", "prepare", "reassign", "refresh", "release", "reset", "revoke", "rollback", "savepoint",
    "security", "set", "show", "start", "unlisten",
})
# fmt: on
_PARAMETER = re.compile(r"""'[^']*'|"[^"]*"|\$([0-9]+)""")
_SYSTEM_NAME = re.compile(
    r"pg_.*|information_schema|current_(?:catalog|database|role|schemas?|setting|user)|(?:session_)?user"
    r"|(?:to_)?reg(?:class|type|proc|procedure|namespace|role)|oid"
)
_SYSTEM_FUNCTION = re.compile(
    r"version|set_config|format_type|has_\w+_privilege|(?:obj|col|shobj)_description|inet_\w+"
    r"|quote_(?:ident|literal)|getdatabaseencoding"
)


@dataclass(slots=True)
class Translated:
    """A statement in the store's SQL. Callers share it, and must not change it.

    `kind` is "query", "insert", "update", "delete", "ddl", "explain", "catalog" (a query for the system
    catalog), "other" (a command for the session) or "empty". `sql` is the original for the last three.
    `parameter_oids` has one entry per parameter; 0 means unknown, which occurs only for "catalog".
    """

    kind: str
    tag: str
    sql: str
    parameter_oids: tuple[int, ...] = ()
    outputs: tuple[Field, ...] = ()
    checks: Sequence[Callable[[list[Any]], None]] = ()
    patterns: Sequence[int] = ()
    """The parameters that are LIKE patterns."""
    constants: Sequence[int | str] = ()
    """The literals of a write that has no parameters."""
    faster_sql: str = ""
    """`sql` without the ESCAPE clauses of `patterns`, or with parameters for `constants`."""
    unused: Set[int] = frozenset()
    """The parameters that the client declared and `sql` lacks."""
    used: Mapping[str, TableSchema | None] = field(default_factory=dict)
    """The definitions that the translation depends on; None for a name that was unused."""

    def is_current(self, schemas: Mapping[str, TableSchema]) -> bool:
        """Return whether the translation holds for these definitions."""
        for name, schema in self.used.items():
            if (current := schemas.get(name)) is not schema and current != schema:
                return False
        return True

    @property
    def n_parameters(self) -> int:
        """The number of parameters."""
        return len(self.parameter_oids)

    @property
    def is_write(self) -> bool:
        """Whether the statement can change the store."""
        return self.kind in _WRITES or self.kind == "ddl"

    def fields(self, _columns: Sequence[ColumnDef] = ()) -> tuple[Field, ...]:
        """Return PostgreSQL's names and types for the columns of the result."""
        return self.outputs

    def sql_for(self, parameters: Sequence[Any]) -> str:
        """Return the fastest SQL that is right for these values, to be run with the result of `bind`."""
        if self.faster_sql and not any("\\" in str(parameters[index]) for index in self.patterns):
            return self.faster_sql
        return self.sql

    def bind(self, parameters: Sequence[Any]) -> Sequence[Any] | dict[Any, Any]:
        """Return the values to run the statement with; raise for those that PostgreSQL would reject."""
        if not (self.checks or self.unused):
            return self.constants or parameters
        values = list(parameters)
        for check in self.checks:
            check(values)
        return {n: x for n, x in enumerate(values) if n not in self.unused} if self.unused else values


class Parser(Definitions):
    """Parses one statement. In its translation, literals are still markers; see `Inputs`."""

    def statement(self) -> Translated:
        """Read the whole text."""
        while self.accept(";"):
            pass
        verb = self.key()
        if self.peek().kind == "end":
            return Translated("empty", "", "")
        if verb in _OTHERS:
            return Translated("other", verb.upper(), self.text)
        try:
            kind, tag, sql, outputs = self._translated(verb)
            while self.accept(";"):
                if self.key() != ";" and self.peek().kind != "end":
                    raise PostgresError("42601", "cannot insert multiple commands into a prepared statement")
            if self.peek().kind != "end":
                raise self.error()
        except RecursionError:
            raise PostgresError("54001", "the statement is nested too deeply") from None
        except PostgresError:
            # Trying the user's tables first keeps a column such as pg_rating or oid from being mistaken.
            if verb in _QUERIES and (catalog := self._catalog_query()):
                return catalog
            raise
        fields = tuple(each.type.field(each.name, each.origin) for each in outputs)
        oids, inputs = self._oids(), self.inputs
        unused = set(range(len(oids))) - {int(x) - 1 for x in _PARAMETER.findall(sql) if x} if oids else set()
        return Translated(
            kind, tag, sql, oids, fields, inputs.checks, inputs.patterns, unused=unused, used=self.used
        )

    def _translated(self, verb: str) -> tuple[str, str, str, list[Value]]:
        if verb in _DEFINITIONS:
            return "ddl", *self.definition(), []
        if self.accept("explain"):
            hint = "Use EXPLAIN without options."
            if option := self.accept("analyze", "analyse", "verbose"):
                raise unsupported(f"EXPLAIN {option}", hint)
            if self.key() == "(" and not self.is_query():
                raise unsupported("EXPLAIN with options", hint)
            return (
                "explain",
                "EXPLAIN",
                f"EXPLAIN {self._data_statement()[2]}",
                [Value("", TEXT, name="QUERY PLAN")],
            )
        return self._data_statement()

    def _data_statement(self) -> tuple[str, str, str, list[Value]]:
        is_with = self.key() == "with"
        if (verb := self.key(self.find("select", *_WRITES) if is_with else 0)) not in _WRITES:
            query = self.query()
            outputs = [replace(x, sql=x.bare) if x.is_total else scalar(x) for x in query.outputs]
            return "query", "SELECT", query.write(outputs), outputs
        prefix = self.with_clause()
        self.expect(verb)
        sql, outputs = {"insert": self.insert, "update": self.update, "delete": self.delete}[verb]()
        return verb, verb.upper(), spaced(prefix, sql), outputs

    def _oids(self) -> tuple[int, ...]:
        declared, inferred = self.parameter_oids, self.inputs.parameters
        oids = []
        for index in range(max(len(declared), max(inferred, default=-1) + 1)):
            oid = declared[index] if index < len(declared) and declared[index] != 705 else 0
            if not oid and index not in inferred:
                raise PostgresError("42P18", f"could not determine data type of parameter ${index + 1}")
            oids.append(oid or inferred[index].oid or TEXT.oid)
        return tuple(oids)

    def _catalog_query(self) -> Translated | None:
        """Return the statement as a catalog query if it names a system object and does not write."""
        found = tokens(self.text)
        is_system = False
        for token, after in zip(found, [*found[1:], found[-1]], strict=True):
            if token.kind == "word" and token.value in (*_WRITES, "into"):
                return None
            if token.kind in ("word", "name") and token.value not in self.schemas:
                is_call = after.value == "(" and _SYSTEM_FUNCTION.fullmatch(token.value)
                is_system |= bool(is_call or _SYSTEM_NAME.fullmatch(token.value))
        numbers = [int(each.value[:9]) for each in found if each.kind == "parameter"]
        if not is_system or max(numbers, default=0) > 65_535:
            return None
        unknown = (0,) * (max(numbers, default=0) - len(self.parameter_oids))
        return Translated("catalog", "SELECT", self.text, (*self.parameter_oids, *unknown), used=self.used)
