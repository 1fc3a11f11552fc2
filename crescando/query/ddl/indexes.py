"""CREATE, DROP and ALTER INDEX. An index is recorded and builds nothing; a unique one is a constraint."""

from __future__ import annotations

from msgspec.structs import replace

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.dependents import dependents
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.locks import require_unlocked
from crescando.constraints import Index, Unique, quoted
from crescando.errors import RefusedError
from crescando.query.ddl import changes
from crescando.query.ddl.changes import name_of, resolved
from crescando.query.ddl.expressions import with_names_quoted
from crescando.query.running import StatementRun
from crescando.references import linked
from crescando.remarks import with_originals
from crescando.schema import TableSchema
from crescando.sql.tree import Node, Parsed


def create_index(run: StatementRun, parsed: Parsed) -> None:
    """Execute CREATE INDEX."""
    node = parsed.tree
    args, keys = node.args, [each.this for each in node.expressions]
    for key in keys if args["modifier"] == "unique" else ():
        if key.key == "stored":
            problem = "a unique index on an expression is not supported; store the value in a unique column"
            raise parsed.unsupported(key, problem)

    def change(schema: TableSchema) -> TableSchema:
        name = resolved(args["name"], schema.constraint_names) if "name" in args else ""
        if name in schema.constraint_names:
            if args["may_exist"]:
                return schema
            raise RefusedError(
                f"table {schema.name!r} already has an index or constraint named {name!r}", sqlstate="42P07"
            )
        if args["modifier"] == "unique":
            columns = changes.column_names(schema, keys)
            unique = Unique(columns, name or changes.index_name(schema, columns), is_index=True, **node.value)
            return changes.with_constraint(schema, unique)
        elements = tuple(f"{_sql(x.this, schema)} {x.args['order']}".rstrip() for x in node.expressions)
        name = name or changes.index_name(schema, Index("", elements).columns)
        index = Index(name, elements, _sql(args["where"], schema) if args["where"] else "")
        return replace(schema, indexes=(*schema.indexes, index))

    changes.change_table(
        run,
        changes.base_table(name_of(node.this), run.catalog()).name,
        lambda schema: with_originals(change(schema), args.get("originals", ())),
    )


def _sql(node: Node, schema: TableSchema) -> str:
    if node.key == "stored":
        return with_names_quoted(node.value, schema)
    return quoted(changes.find_column(schema, name_of(node)).name)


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
    tables = (
        [changes.base_table(name_of(args["table"]), catalog)] if args["table"] else list(catalog.values())
    )
    found = [_find(each, tables, may_be_missing=args["may_be_missing"]) for each in node.expressions]
    for table, index in dict.fromkeys(filter(None, found)):
        old = after[table]
        after[table] = changes.without_constraint(old, index)
        if args["cascades"]:
            after |= {each.name: each for each in dependents(after, old, after[table])[0]}
    return {each.name: each for each in linked(list(after.values()), list(catalog.values()))}


def rename_index(run: StatementRun, parsed: Parsed) -> None:
    """Execute ALTER INDEX."""
    node = parsed.tree
    if found := _find(node.this, list(run.catalog().values()), may_be_missing=node.args["may_be_missing"]):
        (table, old), new = found, node.expressions[0].args["to"].name
        changes.change_table(
            run, table, lambda schema: changes.with_constraint_changed(schema, old, name=new)
        )


def _find(name: Node, tables: list[TableSchema], *, may_be_missing: bool) -> tuple[str, str] | None:
    """Return the exact names of an index's table and of the index."""
    indexes = [(table.name, each.name) for table in tables for each in table.indexes]
    for table in tables:
        indexes += [(table.name, x.name) for x in table.constraints if isinstance(x, Unique) and x.is_index]
    exact = resolved(name, [index for _, index in indexes])
    found = [each for each in indexes if each[1] == exact]
    if len(found) > 1:
        raise RefusedError(
            f"tables {found[0][0]!r} and {found[1][0]!r} both have an index named {exact!r}; "
            "use DROP INDEX name ON table",
            sqlstate="42702",
        )
    if not found and not may_be_missing:
        raise RefusedError(
            f"index {exact!r} does not exist; a constraint is changed with ALTER TABLE", sqlstate="42704"
        )
    return found[0] if found else None
