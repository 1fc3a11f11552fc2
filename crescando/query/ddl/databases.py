"""CREATE, ALTER and DROP DATABASE. The server parses them, and keeps sessions away while they run."""

from contextlib import suppress

from msgspec.structs import replace

from crescando.catalog.access import OWN, with_acl
from crescando.catalog.names import DATABASE_ENTRY, Namespace, has_database
from crescando.catalog.namespaces import INCOMPLETE, database_entry, require_database, require_room
from crescando.catalog.sequences import sequences_of, unlinked, with_sequences_renamed
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.copies import fill, on_copy, with_identities
from crescando.client.alteration.definitions import Alteration
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import CrescandoError, PostgresError
from crescando.query.ddl.schemas import create_entry, moved, require_free_prefix
from crescando.query.ddl.user_types import commit_catalog, unused_oid, with_type_replaced, without_objects
from crescando.query.execute.running import StatementRun
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.tree import Parsed

_CREATION_ORDER = ("schema", "tombstone", "type", "sequence", "table", "view")


def _entries_of(catalog: Catalog, database: str) -> list[TableSchema]:
    entries = (each for each in catalog.values() if each.namespace.database == database)
    return [each for each in entries if not each.is_hidden and each.kind != "roles"]


def _require_unused(name: str, catalog: Catalog) -> None:
    if has_database(catalog, name):
        raise PostgresError("42P04", f'database "{name}" already exists')
    require_free_prefix(Namespace(name), catalog)


def _moved(catalog: Catalog, old: str, new: str) -> dict[str, TableSchema]:
    entries = (each for each in _entries_of(catalog, old) if each.kind != "database")
    return moved(catalog, {each.name: Namespace(new, each.namespace.schema) for each in entries})


def create_database(run: StatementRun, parsed: Parsed) -> None:
    """Execute CREATE DATABASE. A copy of a ``template`` is marked as `INCOMPLETE` until it is filled."""
    name, template = parsed.tree.name, parsed.tree.text("template")
    change = SchemaChange(run.dispatcher, run.left_s, f"the creation of database {name!r}")

    def attempt(catalog: Catalog) -> None:
        if template:
            require_database(catalog, template)
        _require_unused(name, catalog)
        require_room(catalog, "database")
        run.check()
        options, owner = (INCOMPLETE,) * bool(template), CLOCK.get().path.role
        entry = create_entry(run, replace(database_entry(catalog, name), options=options, owner=owner))
        if not template:
            return
        # As in PostgreSQL, default privileges are copied, but not the privileges on the database itself.
        acls = with_acl(database_entry(catalog, template), OWN, None).acls
        try:
            change.commit(
                [replace(entry, options=(), acls=acls), *_copy(run, change, catalog, template, name)]
            )
        except BaseException:
            with suppress(CrescandoError):
                _drop(StatementRun(run.dispatcher, run.dispatcher.timeout_s), name)
            raise

    change.run(attempt)


def _copy(run: StatementRun, change: SchemaChange, catalog: Catalog, old: str, new: str) -> list[TableSchema]:
    """Copy the objects and rows of a database; return the definitions that its new tables are to get."""
    sources = {
        x.id: x
        for x in _entries_of(catalog, old)
        if x.kind not in ("database", "mirror") and not x.temporary_of
    }
    require_room(catalog, "schema", sum(each.kind == "schema" for each in sources.values()))
    copies = _moved({each.name: each for each in sources.values()}, old, new)
    for name in list(copies):
        if own := copies[name].defined_type:
            oid = unused_oid(own.name, (*catalog.values(), *copies.values()))
            copies = with_type_replaced(copies, own, replace(own, oid=oid))
    moved_to = {each.key: each for each in sequences_of(copies.values())}
    renamed = {each.name: moved_to[each.key].name for each in sequences_of(sources.values())}
    copies = {name: with_sequences_renamed(unlinked(each), renamed) for name, each in copies.items()}
    created = {}
    for each in sorted(
        copies.values(), key=lambda x: (_CREATION_ORDER.index(x.kind), bool(x.columns[0].domain))
    ):
        run.check()
        created[each.name] = create_entry(run, each if each.view else _without_rules(each))
    if tables := [each for each in copies.values() if not each.view]:
        with change.pin(sources[each.id].name for each in tables) as pinned:
            for each in tables:
                run.check()
                fill(change, pinned, sources[each.id], Alteration(_without_rules(each)), created[each.name])
    for key, state in change.result(change.backend.sequences.counter_states()).items():
        if sequence := moved_to.get(key):
            name = sequence.host.name
            host = created[name] = with_identities(change, copies[name], created[name])
            change.result(
                change.backend.sequences.set_last_value(host.id, host.column(sequence.column.name).id, *state)
            )
    return [replace(on_copy(each, created[each.name]), first_id=-1, options=()) for each in tables]


def _without_rules(table: TableSchema) -> TableSchema:
    columns = tuple(ColumnDef(each.name, each.type, each.nullable, each.id) for each in table.columns)
    keys = table.partition_key, table.primary_key, table.partition
    return TableSchema(table.name, columns, *keys, namespace=table.namespace)


def drop_database(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP DATABASE IF EXISTS."""
    _drop(run, parsed.tree.name)


def _drop(run: StatementRun, name: str) -> None:
    change = SchemaChange(run.dispatcher, run.left_s, f"the removal of database {name!r}")
    change.run(lambda old: commit_catalog(run, change, old, without_objects(old, _entries_of(old, name))))


def alter_database(run: StatementRun, parsed: Parsed) -> None:
    """Rename a database ``to`` a name, or apply the statement's value, a function, to its settings."""
    name, new = parsed.tree.name, parsed.tree.text("to")
    change = SchemaChange(run.dispatcher, run.left_s, f"the change of database {name!r}")

    def attempt(catalog: Catalog) -> None:
        require_database(catalog, name)
        entry = database_entry(catalog, name)
        if new:
            _require_unused(new, catalog)
            after = _moved(catalog, name, new)
            after[entry.name] = replace(entry, name=DATABASE_ENTRY + new, namespace=Namespace(new))
            commit_catalog(run, change, catalog, after)
            return
        entry = replace(entry, options=tuple(parsed.tree.value(dict(entry.options)).items()))
        if entry.name in catalog:
            change.commit([entry])
        else:
            create_entry(run, entry)

    change.run(attempt)
