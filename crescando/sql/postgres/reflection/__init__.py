"""The SQL of views, defaults, constraints and indexes, as ``pg_get_viewdef`` and its relatives return it."""

import re
from collections.abc import Callable, Iterable, Mapping
from functools import cached_property
from itertools import accumulate

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Index, Unique
from crescando.catalog.datatypes.array_literals import join_array
from crescando.catalog.names import SEQUENCE_ENTRY
from crescando.catalog.namespaces import new_entry
from crescando.catalog.originals import Mention, filled, mentions_in, template_for
from crescando.catalog.sequences import Sequence, sequences_of
from crescando.compute.functions.formatting import quote_ident
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan
from crescando.sql.postgres.deparse import sort_order, type_name
from crescando.sql.postgres.reflection.store_dialect import translated_expression, translated_view
from crescando.sql.postgres.types import type_of

_DESCENDING, _NULLS_FIRST = 1, 2


class Definitions:
    """Reflects the entries of one database. `name` gives the name of one as the search path requires."""

    def __init__(self, schemas: Mapping[str, TableSchema], name: Callable[[TableSchema], str]) -> None:
        self._schemas, self._name = schemas, name

    @cached_property
    def _types(self) -> dict[str, TableSchema]:
        return {str(x.defined_type.oid): x for x in self._schemas.values() if x.defined_type}

    @cached_property
    def _sequences(self) -> dict[str, TableSchema]:
        found = sequences_of(self._schemas.values())
        return {each.name: new_entry(SEQUENCE_ENTRY + each.name, each.host.namespace) for each in found}

    def view(self, view: TableSchema, pretty: bool = False) -> str:
        """Return the query of a view."""
        return self._filled(self._original(view) or translated_view(view, self._schemas), view, pretty) + ";"

    def default(self, table: TableSchema, column: ColumnDef, pretty: bool = False) -> str:
        """Return the default or generation expression of a column or a domain, or an empty string."""
        sql = (
            column.domain.default
            if column.domain and table.defined_type
            else column.generated or column.default
        )
        if column.has_sequence and column.is_serial and not table.view:
            return self._filled(
                f"nextval('{Mention('regclass', Sequence(table, column).name)}'::regclass)", table, pretty
            )
        if not sql or "default" in column.inherited:
            return ""
        template = self._original(table, sql, column.name)
        return self._filled(
            template or translated_expression(sql, table, self._schemas, column), table, pretty
        )

    def expression(self, table: TableSchema, sql: str, pretty: bool = False) -> str:
        """Return the expression of a check, or a key or the predicate of an index."""
        template = self._original(table, sql) or translated_expression(sql, table, self._schemas)
        return self._filled(template, table, pretty)

    def constraint(self, table: TableSchema, constraint: Constraint, pretty: bool = False) -> str:
        """Return a constraint, without its name. A primary key is a `Unique` with the key's name."""
        if isinstance(constraint, Check):
            sql = f"CHECK ({self.expression(table, constraint.expression, pretty)})"
        else:
            if isinstance(constraint, ForeignKey):
                sql = self._foreign_key(constraint)
            else:
                kind = "PRIMARY KEY" if constraint.name == table.key_name else "UNIQUE" + _nulls(constraint)
                sql = f"{kind} {_name_list(constraint.columns)}{_included(constraint)}"
            sql += " DEFERRABLE" * constraint.is_deferrable + " INITIALLY DEFERRED" * constraint.is_deferred
        if not (constraint.is_enforced or table.followed):  # The source enforces it.
            return f"{sql} NOT ENFORCED"
        return sql if isinstance(constraint, Unique) or constraint.is_valid else f"{sql} NOT VALID"

    def _foreign_key(self, key: ForeignKey) -> str:
        target = self._schemas.get(key.table)  # The store lets a key precede the table that it references.
        name = self._name(target) if target else quote_ident(key.table)
        sql = f"FOREIGN KEY {_name_list(key.columns)} REFERENCES {name}"
        sql += (_name_list(key.references) if key.references else "") + " MATCH FULL" * key.is_match_full
        for event, action in (("UPDATE", key.on_update), ("DELETE", key.on_delete)):
            sql += "" if action == "no action" else f" ON {event} {action.upper()}"
        return f"{sql} {_name_list(key.cleared)}" if key.cleared else sql

    def index(self, table: TableSchema, declared: Unique | Index, pretty: bool = False) -> str:
        """Return the CREATE INDEX of an index or a key."""
        index, keys = _index_of(declared), self.index_keys(table, declared, pretty)
        for at, options in enumerate(self.index_options(table, index)):
            keys[at] += f" {quote_ident(index.classes[at])}" if index.classes and index.classes[at] else ""
            keys[at] += sort_order(bool(options & _DESCENDING), bool(options & _NULLS_FIRST))
        is_unique, owner = isinstance(declared, Unique), self._name(table) if pretty else _qualified(table)
        sql = f"CREATE {'UNIQUE ' * is_unique}INDEX {quote_ident(index.name)} ON {owner}"
        sql += f" USING {quote_ident(index.method or 'btree')} ({', '.join(keys)}){_included(index)}"
        sql += _nulls(declared) if isinstance(declared, Unique) else ""
        return f"{sql} WHERE {self.expression(table, index.where, pretty)}" if index.where else sql

    def index_keys(self, table: TableSchema, declared: Unique | Index, pretty: bool = False) -> list[str]:
        """Return the keys of an index, without their operator classes and sort orders."""
        index = _index_of(declared)
        return [
            quote_ident(column) if column else _as_key(self.expression(table, sql, pretty))
            for column, sql in zip(index.key_columns, index.keys, strict=True)
        ]

    def index_options(self, _table: TableSchema, declared: Unique | Index) -> list[int]:
        """Return the value of ``pg_index.indoption``."""
        index = _index_of(declared)
        orders = [x.removeprefix(y).upper() for x, y in zip(index.elements, index.keys, strict=True)]
        return [
            _DESCENDING * ("DESC" in x) + _NULLS_FIRST * ("FIRST" in x if "NULLS" in x else "DESC" in x)
            for x in orders
        ]

    def _original(self, table: TableSchema, sql: str = "", column: str = "") -> str:
        """Return a recorded template, unless it names what is gone, such as the domain of a cast."""
        template = template_for(table.originals, sql, column)
        for kind, name, _ in mentions_in(template):
            known = (
                self._types if kind == "type" else self._sequences if kind == "regclass" else self._schemas
            )
            if kind in ("table", "regclass", "type") and name not in known:
                return ""
        return template

    def _filled(self, template: str, owner: TableSchema, pretty: bool) -> str:
        hidden, column = {x.name for x in mentions_in(template) if x.kind == "with"}, ""

        def fill(mention: Mention) -> str:
            nonlocal column
            kind, name, member = mention
            match kind:
                case "either":
                    return member if pretty else name
                case "column":
                    column = member
                    return "VALUE" if owner.defined_type else quote_ident(member)
                case "alias" | "output":
                    name = owner.columns[int(name)].name if kind == "output" else name
                    return "" if member and name == column else f" AS {quote_ident(name)}"
                case "table":
                    table = self._schemas[name]
                    sql = _qualified(table) if table.local_name in hidden else self._name(table)
                    return sql if member in ("", table.local_name) else f"{sql} {quote_ident(member)}"
                case "typeof":
                    return filled(type_name(type_of(owner.columns[int(name)])), fill)
                case "type":
                    return self._name(self._types[name])
                case "regclass":
                    return self._name(self._sequences[name]).replace("'", "''")
                case "label" | "element":
                    return (member if kind == "label" else join_array([member])[1:-1]).replace("'", "''")
            return quote_ident(name)

        return filled(template, fill)


def _index_of(declared: Unique | Index) -> Index:
    return declared.index if isinstance(declared, Unique) else declared


def _qualified(table: TableSchema) -> str:
    schema = "pg_temp" if table.namespace.is_temporary else table.namespace.schema
    return f"{quote_ident(schema)}.{quote_ident(table.local_name)}"


def _name_list(names: Iterable[str]) -> str:
    return f"({', '.join(map(quote_ident, names))})"


def _included(index: Unique | Index) -> str:
    return f" INCLUDE {_name_list(index.included)}" if index.included else ""


def _nulls(key: Unique) -> str:
    return "" if key.are_nulls_distinct else " NULLS NOT DISTINCT"


def _as_key(sql: str) -> str:
    """Enclose an expression in parentheses unless it is a function call."""
    depths = list(accumulate((x.text == "(") - (x.text == ")") for x in scan(sql, POSTGRES)))
    return sql if re.match(r'"?\w+"?\(', sql) and all(depths[1:-1]) else f"({sql})"
