"""Converts between names and OIDs as one session's search path requires."""

import re
from collections.abc import Mapping

from crescando.catalog import user_types
from crescando.compute.functions.formatting import quote_ident
from crescando.schema import TableSchema
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.search_path import Name, SearchPath
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.overloads import procedure_oids, procedures
from crescando_postgres.catalog.snapshot import Directory, Snapshot
from crescando_postgres.errors import PgError

_NAME_LENGTH_MAX = 10_000
_SIGNATURE = re.compile(r'(?s)((?:"[^"]*+"|[^"(])++)\((.*)\)\s*')
_ARGUMENT = re.compile(r'(?:"[^"]*+"|\([^()]*+\)|[^,])++')
_TYPE = re.compile(r"(?:[wq]\.){0,2}(?:q|w+)(?:\(n(?:,n)?\)w*)?(a?(?:\[n?])*)")
"""The syntax of a type, with one letter for each word, quoted name, number and ARRAY."""


class Lookup:
    """Finds and prints the values of the OID alias types."""

    def __init__(self, snapshot: Snapshot, path: SearchPath, roles: Mapping[str, int]) -> None:
        self._snapshot, self._path = snapshot, path
        self._visible = path.current_schemas(snapshot.schemas, implicit=True)
        self._unqualified = {"regrole": roles, "regnamespace": snapshot.namespaces}

    def find(self, string: str, kind: str) -> list[int]:
        """Return the OIDs that a name can mean. Only a ``regproc`` can have several."""
        if len(string) > _NAME_LENGTH_MAX:
            raise PgError("42622", f"a {kind} can have at most {_NAME_LENGTH_MAX:,} characters")
        if kind == "regtype":
            return self._type(string)
        if kind == "regprocedure":
            return self._procedure(string)
        name = Name.parse(string)
        if kind == "regclass":
            found, names = (
                self._search(self._snapshot.relations, name),
                Resolver(self._snapshot.schemas, path=self._path),
            )
            for each in found:
                names.check_lost(name, self._snapshot.relations.names[each][0])
            return [
                oid
                for oid in found
                if names.is_meant("relation", name, self._snapshot.relations.names[oid][0])
            ]
        if kind == "regproc":
            return procedure_oids().get(name.local, []) if name.schema in ("", "pg_catalog") else []
        if name.schema:
            raise PgError("42602", "invalid name syntax")
        return [oid] if (oid := self._unqualified[kind].get(name.local)) else []

    def required(self, string: str, kind: str) -> int:
        """Return the OID of a name, or raise."""
        found = self.find(string, kind)
        if len(found) > 1:
            raise PgError("42725", f'more than one function named "{string:.200}"')
        if found:
            return found[0]
        if kind == "regclass":
            if (name := Name.parse(string)).schema:
                Resolver(self._snapshot.schemas, path=self._path).namespace(name.schema)
            raise PgError("42P01", f'relation "{name!s:.200}" does not exist')
        missing = {
            "regnamespace": ("3F000", "schema"),
            "regrole": ("42704", "role"),
            "regtype": ("42704", "type"),
        }
        sqlstate, noun = missing.get(kind, ("42883", "function"))
        raise PgError(sqlstate, f'{noun} "{string:.200}" does not exist')

    def _search(self, directory: Directory, name: Name) -> list[int]:
        path = self._path
        Resolver({}, path=path).check_database(name)
        schemas = [name.schema] if name.schema else self._visible
        found = (directory.oids.get((path.namespace(each).schema, name.local)) for each in schemas)
        return list(filter(None, found))[:1]

    def _type(self, string: str) -> list[int]:
        tokens = list(scan(string, POSTGRES))
        letters = {"word": "w", "quoted": "q", "number": "n", "string": "?"}
        shape = "".join(
            "a" if (x.kind, x.value) == ("word", "array") else letters.get(x.kind, x.value[:1])
            for x in tokens
        )
        if not (syntax := _TYPE.fullmatch(shape)):
            raise PgError("42601", f'invalid type name "{string:.200}"')
        words, n = [x.value for x, y in zip(tokens, shape, strict=True) if y in "wq"], shape.count(".")
        name = " ".join(words[n:])
        if not n and "q" not in shape:
            sizes = [float(each.value) for each in tokens if each.kind == "number"]
            is_real = name == "float" and "(" in shape and sizes[0] <= 24
            name = (
                "float4"
                if is_real
                else "interval"
                if words[0] == "interval"
                else builtin.SYNONYMS.get(name, name)
            )
        database, schema = ["", "", *words[:n]][-2:]
        found = self._search(self._snapshot.types, Name(name, schema, database))
        if found and syntax[1]:
            known = builtin.TYPES_BY_OID.get(found[0])
            return list(filter(None, [known.array if known else found[0] | 1]))
        return found

    def _procedure(self, string: str) -> list[int]:
        if not (parts := _SIGNATURE.fullmatch(string)):
            raise PgError("22P02", f'expected argument types in parentheses in "{string:.200}"')
        wanted = [self.required(each.strip(), "regtype") for each in _ARGUMENT.findall(parts[2].strip())]
        return [oid for oid in self.find(parts[1], "regproc") if procedures()[oid].argument_oids == wanted]

    def is_visible(self, directory: Directory, oid: int) -> bool | None:
        """Return whether the search path finds an object first, or None if it does not exist."""
        if oid not in directory.names:
            return None
        schema, name = directory.names[oid]
        return schema == next((each for each in self._visible if (each, name) in directory.oids), None)

    def _shortest(self, directory: Directory, name: tuple[str, str]) -> str:
        is_visible = self.is_visible(directory, directory.oids.get(name, 0))
        return ".".join(map(quote_ident, name[1:] if is_visible else name))

    def entry_name(self, table: TableSchema) -> str:
        """Return the SQL name of a table, view, sequence or type, qualified unless it is visible."""
        directory = self._snapshot.types if table.kind == "type" else self._snapshot.relations
        name = table.namespace.schema, table.local_name
        return self._shortest(directory, name)

    def format_type(self, oid: int, modifier: int | None = None) -> str:
        """Return the SQL name of a type."""
        if oid in user_types.OIDS and oid in self._snapshot.types.names:
            return self._shortest(self._snapshot.types, self._snapshot.types.names[oid & ~1]) + "[]" * (
                oid & 1
            )
        return builtin.format_type(oid, modifier)

    def name_of(self, oid: int, kind: str) -> str:
        """Return how a value is printed: as a number, unless the object exists."""
        if kind == "regtype" and oid in self._snapshot.types.names:
            return self.format_type(oid)
        if kind == "regclass" and oid in self._snapshot.relations.names:
            return self._shortest(self._snapshot.relations, self._snapshot.relations.names[oid])
        if kind.startswith("regproc") and (own := procedures().get(oid)):
            if kind == "regproc":
                return "pg_catalog." * (len(procedure_oids()[own.name]) > 1) + quote_ident(own.name)
            return f"{quote_ident(own.name)}({','.join(map(builtin.format_type, own.argument_oids))})"
        names = self._unqualified.get(kind, {})
        return next((quote_ident(x) for x, y in names.items() if y == oid), str(oid or "-"))
