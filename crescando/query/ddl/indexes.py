"""CREATE, DROP and ALTER INDEX. An index is recorded and builds nothing; a unique one is a constraint."""

from contextlib import suppress
from functools import partial

from msgspec.structs import asdict, replace

from crescando.catalog.constraints import Index, Unique, quoted
from crescando.catalog.references import linked
from crescando.catalog.remarks import with_originals
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.dependents import dependents
from crescando.client.execution.dispatcher import Catalog, Dispatcher
from crescando.client.locks.catalog import require_unlocked
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.errors import CrescandoError, RefusedError, StatementError
from crescando.expressions.parser import parse_where
from crescando.expressions.plugin_calls import refuse_plugins
from crescando.query.ddl import changes
from crescando.query.execute.running import StatementRun
from crescando.schema import TableSchema
from crescando.sql.tree import Node, Parsed


def create_index(run: StatementRun, parsed: Parsed) -> None:
    """Execute CREATE INDEX."""
    node = parsed.tree
    fetched = run.initial_catalog()
    name = changes.base_table(node.name, fetched).name
    if node.args["modifier"] == "unique":
        changes.change_table(run, name, partial(_with_index, node))
        return
    run.check()
    change = SchemaChange(run.dispatcher, run.left_s, f"the change of table {name!r}")

    def attempt(catalog: Catalog) -> None:
        old = changes.base_table(name, catalog)
        require_unlocked([old])
        if (new := _with_index(node, old)) != old:
            change.commit([new])

    change.announce([name])
    change.run(attempt, fetched)


def try_create_index(dispatcher: Dispatcher, node: Node) -> bool:
    """Execute a bound CREATE INDEX if that needs neither the store nor a lock."""
    if node.args["modifier"] or not isinstance(dispatcher, TransactionDispatcher):
        return False
    try:
        return dispatcher.try_add_index(node.name, partial(_with_index, node))
    except CrescandoError:
        return False  # `create_index` reports it through the statement's handle.


def _with_index(node: Node, schema: TableSchema) -> TableSchema:
    args = node.args
    name = node.text("name")
    taken = [*_names(schema, are_constraints=True), *_names(schema, are_constraints=False)]
    if name and name in (schema.constraint_names if args["modifier"] else taken):
        if args["may_exist"]:
            return schema
        raise RefusedError(
            f"table {schema.name!r} already has an index or constraint named {name!r}", sqlstate="42P07"
        )
    index = _index(node, name, schema)
    if args["modifier"] == "unique":
        fields, columns = asdict(index) | node.value, tuple(dict.fromkeys(index.key_columns))
        if not index.where and index.elements == tuple(map(quoted, columns)):
            del fields["elements"]
        schema = changes.with_constraint(schema, Unique(columns, is_index=True, **fields))
    else:
        schema = replace(schema, indexes=(*schema.indexes, index))
        schema.validate()
    return with_originals(schema, args["originals"]) if args.get("originals") else schema


def _index(node: Node, name: str, schema: TableSchema) -> Index:
    args, keys = node.args, node.expressions
    elements = tuple(f"{_sql(each.this, schema)} {each.args['order']}".rstrip() for each in keys)
    classes, method = tuple(each.text("class") for each in keys), node.text("method").lower()
    included = changes.column_names(schema, node.columns)
    labels = [*(each.text("label") for each in keys), *included]
    labels = [f"{each}{labels[:at].count(each) or ''}" for at, each in enumerate(labels)]
    return Index(
        name or changes.index_name(schema, labels),
        elements,
        _sql(args["where"], schema) if args["where"] else "",
        "" if method == "btree" else method,
        classes if any(classes) else (),
        included,
    )


def _sql(node: Node, schema: TableSchema) -> str:
    if node.key == "stored":
        with suppress(StatementError):  # An index may record what the store cannot evaluate.
            refuse_plugins(parse_where(node.value), "an index")
        return str(node.value)
    return quoted(schema.column(node.name).name)


def drop_index(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP INDEX."""
    node = parsed.tree
    run.check()
    change = SchemaChange(run.dispatcher, run.left_s, f"the removal of index {node.expressions[0].name!r}")

    def attempt(catalog: Catalog) -> None:
        if changed := [each for name, each in _without(node, catalog).items() if each != catalog[name]]:
            require_unlocked(changed)
            change.announce(each.name for each in changed)
            change.commit(changed)

    change.run(attempt)


def _without(node: Node, catalog: Catalog) -> Catalog:
    """Return the tables without the indexes and, with CASCADE, the foreign keys that need them."""
    args, after = node.args, dict(catalog)
    tables = [changes.base_table(node.table, catalog)] if args["table"] else list(catalog.values())
    found = [_find(each, node, tables) for each in node.expressions]
    if None in found and not args["may_be_missing"]:
        name = node.expressions[found.index(None)]
        if _find(name, node, tables, are_constraints=True):
            problem = f"index {name.name!r} belongs to a constraint; drop that with ALTER TABLE"
            raise RefusedError(problem, sqlstate="2BP01")
        raise RefusedError(f"index {name.name!r} does not exist", sqlstate="42704")
    for table, index in dict.fromkeys(filter(None, found)):
        old = after[table]
        after[table] = changes.without_constraint(old, index, prefers_index=True)
        if args["cascades"]:
            after |= {each.name: each for each in dependents(after, old, after[table])[0]}
    return {each.name: each for each in linked(list(after.values()), list(catalog.values()))}


def rename_index(run: StatementRun, parsed: Parsed) -> None:
    """Execute ALTER INDEX."""
    node, tables = parsed.tree, list(run.catalog().values())
    if found := _find(node.this, node, tables) or _find(node.this, node, tables, are_constraints=True):
        (table, old), new = found, node.expressions[0].args["to"].name
        changes.change_table(
            run,
            table,
            lambda schema: changes.with_constraint_changed(schema, old, prefers_index=True, name=new),
        )
    elif not node.args["may_be_missing"]:
        raise RefusedError(f"index {node.name!r} does not exist", sqlstate="42P01")


def _find(
    name: Node, node: Node, tables: list[TableSchema], *, are_constraints: bool = False
) -> tuple[str, str] | None:
    """Return the exact names of an index's table and of the index, if it exists."""
    indexes: dict[str, list[tuple[str, str]]] = {}
    for table in tables:
        for each in _names(table, are_constraints=are_constraints):
            prefix = "" if node.args.get("table") else table.namespace.prefix
            for written in {prefix + each, table.namespace.prefix + each}:
                indexes.setdefault(written, []).append((table.name, each))
    found = indexes.get(name.name, [])
    if len(found) > 1:
        raise RefusedError(
            f"tables {found[0][0]!r} and {found[1][0]!r} both have an index named {name.name!r}; "
            "use DROP INDEX name ON table",
            sqlstate="42702",
        )
    return found[0] if found else None


def _names(table: TableSchema, *, are_constraints: bool) -> list[str]:
    """Return the names of a table's indexes, or else of the constraints that have one in PostgreSQL."""
    unique = [x.name for x in table.constraints if isinstance(x, Unique) and x.is_index != are_constraints]
    return unique + ([table.key_name] if are_constraints else [each.name for each in table.indexes])
