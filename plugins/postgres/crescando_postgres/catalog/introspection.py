"""The system functions that describe an object: its name, definition, comment and size."""

import re
from functools import partial

from crescando.catalog.constraints import Check
from crescando.catalog.sequences import owned_by
from crescando.catalog.sources import database_named
from crescando.compute.functions.formatting import quote_ident
from crescando.sql.postgres import oids
from crescando_postgres.access.privileges import of_sequence
from crescando_postgres.catalog import builtin
from crescando_postgres.catalog.builtin import TYPES
from crescando_postgres.catalog.entries import index_of
from crescando_postgres.catalog.overloads import FUNCTIONS, procedures
from crescando_postgres.catalog.relations import RELATIONS, Row
from crescando_postgres.catalog.session import Session
from crescando_postgres.errors import PgError

_function = partial(FUNCTIONS.define, reads_schemas=True)

_REFERENCE = re.compile(r"\{(EXPRESSION|KEYS) ([0-9]{1,10})}")


def _find(kind: str, session: Session, name: str) -> int | None:
    found = session.lookup.find(name, kind)
    return found[0] if len(found) == 1 else None


for _kind in (oids.TYPES[each].name for each in oids.ALIASES):
    _function(f"to_{_kind}", f"text -> {_kind}")(partial(_find, _kind))


@_function("format_type", "oid int4 -> text", is_strict=False)
def _format_type(session: Session, oid: int | None, modifier: int | None) -> str | None:
    return None if oid is None else session.lookup.format_type(oid, modifier)


@_function("pg_table_is_visible", "oid -> bool")
def _is_table_visible(session: Session, oid: int) -> bool | None:
    return session.lookup.is_visible(session.snapshot.relations, oid)


@_function("pg_type_is_visible", "oid -> bool")
def _is_type_visible(session: Session, oid: int) -> bool | None:
    return session.lookup.is_visible(session.snapshot.types, oid)


@_function("pg_my_temp_schema", "-> oid")
def _temporary_schema(session: Session) -> int:
    return session.snapshot.namespaces.get(session.path.temporary, 0)


@_function("pg_is_other_temp_schema", "oid -> bool")
def _is_foreign_schema(session: Session, oid: int) -> bool:
    return oid in session.foreign_schemas.values()


@_function("pg_get_function_result", "oid -> text")
def _result_type(_: Session, oid: int) -> str | None:
    own = procedures().get(oid)
    return "SETOF " * own.returns_set + builtin.format_type(TYPES[own.result].oid) if own else None


@_function("pg_get_function_arguments, pg_get_function_identity_arguments", "oid -> text")
def _argument_types(_: Session, oid: int) -> str | None:
    if (own := procedures().get(oid)) is None:
        return None
    names = list(map(builtin.format_type, own.argument_oids))
    return ", ".join([*names[:-1], f"VARIADIC {names[-1]}"] if own.is_variadic else names)


def expression_reference(part: int, what: str = "EXPRESSION") -> str:
    """Return what stands for an expression tree. The SQL depends on the reader's search path."""
    return f"{{{what} {part}}}"


@_function("pg_get_expr", "text oid bool? -> text")
def _expression(session: Session, reference: str, _relation: int, is_pretty: bool = False) -> str | None:
    if not (found := _REFERENCE.fullmatch(reference)) or not (
        part := session.snapshot.parts.get(int(found[2]))
    ):
        return None
    (table, kind, value), definitions = part, session.definitions
    if kind == "default":
        return definitions.default(table, value, is_pretty)
    if kind == "index" and found[1] == "KEYS":
        keys = zip(index_of(value).keys, index_of(value).key_columns, strict=True)
        return ", ".join(definitions.expression(table, sql, is_pretty) for sql, name in keys if not name)
    sql = value.where if kind == "index" else value.expression if isinstance(value, Check) else ""
    return definitions.expression(table, sql, is_pretty) if sql else None


@_function("pg_get_constraintdef", "oid bool? -> text")
def _constraint_definition(session: Session, oid: int, is_pretty: bool = False) -> str | None:
    if (part := session.snapshot.parts.get(oid)) is None or part.kind != "constraint":
        return None
    return session.definitions.constraint(part.table, part.value, is_pretty)


@_function("pg_get_viewdef", "regclass bool? -> text")
def _view_definition(session: Session, oid: int, is_pretty: bool = False) -> str | None:
    entry = session.snapshot.by_oid.get(oid)
    return session.definitions.view(entry.table, is_pretty) if entry and entry.kind == "view" else None


@_function("pg_get_ruledef", "oid bool? -> text")
def _rule_definition(session: Session, oid: int, is_pretty: bool = False) -> str | None:
    if (part := session.snapshot.parts.get(oid)) is None or part.kind != "rule":
        return None
    name, query = session.lookup.entry_name(part.table), session.definitions.view(part.table, is_pretty)
    return f'CREATE RULE "_RETURN" AS\n    ON SELECT TO {name} DO INSTEAD {query}'


@_function("pg_get_indexdef", "oid int4? bool? -> text")
def index_definition(session: Session, oid: int, position: int = 0, is_pretty: bool = False) -> str | None:
    """Return the command that creates an index, or one of its columns."""
    if (part := session.snapshot.parts.get(oid)) is None or part.kind != "index":
        return None
    if not position:
        return session.definitions.index(part.table, part.value, is_pretty)
    keys = [
        *session.definitions.index_keys(part.table, part.value, is_pretty),
        *map(quote_ident, part.value.included),
    ]
    return keys[position - 1] if 0 < position <= len(keys) else ""


@_function("pg_get_serial_sequence", "text text -> text")
def _serial_sequence(session: Session, table: str, column: str) -> str | None:
    snapshot = session.snapshot
    entry = snapshot.by_oid.get(session.lookup.required(table, "regclass"))
    if entry is None or entry.kind != "table":
        return None
    if column not in entry.numbers:
        raise PgError("42703", f'column "{column:.200}" of relation "{entry.name}" does not exist')
    owned = filter(None, map(snapshot.sequences.get, owned_by(entry.table, entry.table.column(column))))
    return next((".".join(map(quote_ident, snapshot.relations.names[oid])) for oid in owned), None)


@_function("pg_sequence_last_value", "regclass -> int8")
def last_value(session: Session, oid: int) -> int | None:
    """Return the value that a sequence has last returned, if any."""
    if (part := session.snapshot.parts.get(oid)) is None or part.kind != "sequence":
        raise PgError("42809", f'"{session.name_of(oid, "regclass")}" is not a sequence')
    session.rights.require(of_sequence(part.value), "rU")
    value, is_called = part.value.state(session.counters)
    return value if is_called else None


def _description(row: Row | None, catalog: str | None) -> str | None:
    is_found = row and (
        catalog is None or (catalog in RELATIONS and RELATIONS[catalog].oid == row["classoid"])
    )
    return row["description"] if row and is_found else None


@_function("obj_description", "oid name? -> text")
def _object_comment(session: Session, oid: int, catalog: str | None = None) -> str | None:
    return _description(session.snapshot.comments.get((oid, 0)), catalog)


@_function("col_description", "oid int4 -> text")
def _column_comment(session: Session, oid: int, number: int) -> str | None:
    return _description(session.snapshot.comments.get((oid, number)), "pg_class")


@_function("shobj_description", "oid name? -> text")
def _shared_comment(session: Session, oid: int, catalog: str | None = None) -> str | None:
    rows = session.snapshot.rows(RELATIONS["pg_shdescription"])
    return _description(next((each for each in rows if each["objoid"] == oid), None), catalog)


@_function("pg_indexes_size", "regclass -> int8")
def _indexes_size(session: Session, oid: int) -> int | None:
    return 0 if oid in session.snapshot.relations.names else None  # An index builds nothing.


@_function("pg_relation_size", "regclass text? -> int8")
@_function("pg_table_size, pg_total_relation_size", "regclass -> int8")
def _relation_size(session: Session, oid: int, fork: str = "main") -> int | None:
    if fork not in ("main", "fsm", "vm", "init"):
        raise PgError("22023", "invalid fork name", hint="Use main, fsm, vm or init.")
    if (entry := session.snapshot.by_oid.get(oid)) and entry.kind == "table" and fork == "main":
        return session.sizes.bytes(entry.table)
    return _indexes_size(session, oid)


@_function("pg_database_size", "text -> int8")
def _database_size(session: Session, name_or_oid: str) -> int | None:
    snapshot = session.snapshot
    for name, oid in snapshot.databases.items():
        if name == database_named(snapshot.schemas, name_or_oid) or str(oid) == name_or_oid:
            tables = (x for x in snapshot.schemas.values() if x.namespace.database == name and x.is_listed)
            sizes = list(map(session.sizes.bytes, tables))
            return None if None in sizes else sum(filter(None, sizes))
    raise PgError("3D000", f'database "{name_or_oid:.200}" does not exist')


@_function("pg_stat_get_live_tuples", "oid -> int8")
def _row_count(session: Session, oid: int) -> int | None:
    entry = session.snapshot.by_oid.get(oid)
    return session.sizes.rows(entry.table) if entry and entry.kind == "table" else 0
