"""CREATE, ALTER and DROP SCHEMA. The value of a statement is a list of `Namespace` objects."""

from collections.abc import Mapping
from typing import cast

from msgspec.structs import replace

from crescando.catalog.access import with_initial_access
from crescando.catalog.constraints import ForeignKey
from crescando.catalog.names import PUBLIC, SCHEMA, TOMBSTONE_ENTRY, Namespace, marker_of
from crescando.catalog.namespaces import new_entry, require_room
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import OUTDATED, PostgresError, RefusedError
from crescando.query.ddl.user_types import commit_catalog, with_type_replaced, without_objects
from crescando.query.execute.running import StatementRun
from crescando.query.view_changes import following_views
from crescando.schema import TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.tree import Parsed


def create_schema(run: StatementRun, parsed: Parsed) -> None:
    """Execute CREATE SCHEMA."""
    run.dispatcher.before_ddl(None)
    [new] = parsed.tree.value
    change = SchemaChange(run.dispatcher, run.left_s, f"the creation of schema {new.schema!r}")

    def attempt(catalog: Catalog) -> None:
        if parsed.tree.args["may_exist"] and _exists(new, catalog):
            return
        _require_unused(new, catalog)
        run.check()
        entry = with_initial_access(new_entry(new.entry, new), catalog, CLOCK.get().path.role)
        if tombstone := catalog.get(TOMBSTONE_ENTRY + new.prefix):
            change.commit((), [tombstone])
            if entry.owner or entry.acls:
                create_entry(run, entry)
        else:
            require_room(catalog, "schema")
            create_entry(run, entry)

    change.run(attempt)


def create_entry(run: StatementRun, entry: TableSchema) -> TableSchema:
    """Add an entry to the catalog. If another session does so first, the attempt is repeated."""
    try:
        return cast("TableSchema", run.wait(run.dispatcher.backend.ddl.create_table(entry)))
    except RefusedError:
        if entry.name in run.catalog():
            raise RefusedError(OUTDATED) from None
        raise


def _exists(namespace: Namespace, catalog: Catalog) -> bool:
    return namespace.schema in SYSTEM_SCHEMAS or namespace.exists_in(catalog)


def _require_unused(new: Namespace, catalog: Catalog) -> None:
    if _exists(new, catalog):
        raise PostgresError("42P06", f'schema "{new.schema}" already exists')
    require_free_prefix(new, catalog)


def require_free_prefix(new: Namespace, catalog: Catalog) -> None:
    """Raise if a new schema would take over a table of the default schema that has dots in its name."""
    for each in catalog.values():
        if each.namespace == PUBLIC != new and each.stored_name.startswith(new.prefix):
            message = f'the name of {each.kind} "{each.stored_name}" begins with "{new.prefix}"'
            raise PostgresError("42939", message, hint="Rename it, or choose another name.")


def _entries_of(catalog: Catalog, namespace: Namespace) -> list[TableSchema]:
    entries = (each for each in catalog.values() if each.namespace == namespace and not each.is_hidden)
    return [each for each in entries if each.kind not in ("roles", "database", "tombstone", "mirror")]


def drop_schemas(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP SCHEMA."""
    run.dispatcher.before_ddl(None)
    node = parsed.tree
    change = SchemaChange(run.dispatcher, run.left_s, f"the removal of schema {node.value[0].schema!r}")

    def attempt(catalog: Catalog) -> None:
        found = [each for each in dict.fromkeys(node.value) if each.exists_in(catalog)]
        entries = [entry for each in found for entry in _entries_of(catalog, each)]
        for each in () if node.args["cascades"] else (x for x in entries if x.kind != "schema"):
            raise PostgresError(
                "2BP01",
                f"cannot drop schema {each.namespace.schema} because {each.kind} {each.local_name} is in it",
                hint="Drop that first, or use CASCADE.",
            )
        commit_catalog(run, change, catalog, without_objects(catalog, entries))
        for namespace in found:
            _record_absence(run, namespace)

    change.run(attempt)


def _record_absence(run: StatementRun, namespace: Namespace) -> None:
    if namespace.schema == SCHEMA:
        create_entry(run, new_entry(TOMBSTONE_ENTRY + namespace.prefix, namespace))


def rename_schema(run: StatementRun, parsed: Parsed) -> None:
    """Execute ALTER SCHEMA RENAME."""
    run.dispatcher.before_ddl(None)
    old, new = parsed.tree.value
    change = SchemaChange(run.dispatcher, run.left_s, f"the change of schema {old.schema!r}")

    def attempt(catalog: Catalog) -> None:
        if not old.exists_in(catalog):
            raise PostgresError("3F000", f'schema "{old.schema}" does not exist')
        _require_unused(new, catalog)
        if old.entry not in catalog:  # A Redefine cannot add the entry that the new schema needs.
            require_room(catalog, "schema")
            catalog = {**catalog, old.entry: create_entry(run, new_entry(old.entry, old))}
        after = moved(catalog, dict.fromkeys((each.name for each in _entries_of(catalog, old)), new))
        after.pop(TOMBSTONE_ENTRY + new.prefix, None)
        commit_catalog(run, change, catalog, after)
        _record_absence(run, old)

    change.run(attempt)


def moved(catalog: Catalog, targets: Mapping[str, Namespace]) -> dict[str, TableSchema]:
    """Return a catalog in which entries are in other schemas, and all that refers to them has followed."""
    after, names = dict(catalog), {x: y.prefix + catalog[x].local_name for x, y in targets.items()}
    for name, namespace in targets.items():
        new_name = marker_of(name) + names[name]
        if new_name in after:
            raise PostgresError("42P07", f'relation "{names[name]}" already exists')
        if own := after[name].defined_type:
            after = with_type_replaced(after, own, replace(own, name=names[name]))
            after[new_name] = replace(after[new_name], namespace=namespace)
        else:
            new = replace(after[name], name=new_name, namespace=namespace)
            after |= {each.name: each for each in (new, *following_views(after, after[name], new))}
            del after[name]
    for name, table in after.items():
        keys = (
            replace(x, table=names.get(x.table, x.table)) if isinstance(x, ForeignKey) else x
            for x in table.constraints
        )
        after[name] = replace(table, constraints=tuple(keys))
    return after
