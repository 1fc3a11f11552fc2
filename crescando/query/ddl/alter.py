"""ALTER TABLE. All actions of a statement become one change, which takes effect as a whole or not at all."""

from collections.abc import Sequence
from contextlib import suppress
from dataclasses import replace as with_fields
from typing import Any

from msgspec.structs import replace

from crescando.catalog.access import with_new_sequences
from crescando.catalog.constraints import Identity
from crescando.catalog.references import with_names
from crescando.catalog.remarks import with_originals, without_dropped
from crescando.catalog.sequences import SERIALS, sequences_in, sequences_of, unlinked, with_links
from crescando.client.alteration.changes import apply_alteration
from crescando.client.alteration.definitions import Alteration
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import CrescandoError, Refused, RefusedError
from crescando.expressions.translate import Translator
from crescando.query.ddl import changes
from crescando.query.ddl.changes import with_column_changed
from crescando.query.ddl.defaults import converted_default, with_default
from crescando.query.ddl.elements import with_column, with_constraints, with_new_identity, with_sequence
from crescando.query.ddl.passes import Draft
from crescando.query.ddl.placement import with_placement
from crescando.query.ddl.sequences import change_sequence, detach_sequence
from crescando.query.execute.running import StatementRun, verified
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.parser.alterations import PASSES, is_rename
from crescando.sql.tree import Node, Parsed


def alter(run: StatementRun, parsed: Parsed) -> None:
    """Execute ALTER TABLE or ALTER VIEW.

    The actions are applied in PostgreSQL's passes. The written order applies to the statements that
    PostgreSQL rejects: those with RENAME, and those that are valid only in that order, such as one that
    changes the type of a column that it adds.
    """
    node, catalog = parsed.tree, run.initial_catalog()
    if node.args["may_be_missing"] and node.name not in catalog:
        return
    may_be_view = [each.key for each in node.expressions] in (["rename"], ["rename column"])
    target = (changes.table_or_view if may_be_view else changes.base_table)(node.name, catalog)
    if node.key == "alter view" and not target.view:
        raise RefusedError(f"{target.name!r} is a table, not a view; use ALTER TABLE", sqlstate="42809")
    if _alters_only_sequence(run, target, node.expressions):
        return
    _detach_sequences(run, target, node.expressions)
    written: list[tuple[int, Node]] = []
    for number, action in enumerate(node.expressions):
        written.append((number, action))
        if action.key == "add column":  # Its constraints can name a later column.
            written.append((number, Node("column constraints", expressions=action.expressions)))
    in_passes = sorted(written, key=lambda step: PASSES[step[1].key])

    def plan(old: TableSchema, current: Catalog) -> Alteration:
        current = verified(current, run.planned_for)  # It may have waited for the lock of another change.

        def applied(steps: Sequence[tuple[int, Node]]) -> Alteration:
            draft = Draft(run.dispatcher, current, old, Alteration(unlinked(old).without_domain_rules()))
            for number, action in steps:
                before = draft.table
                _apply(draft, action, -2 - number, parsed)
                draft.table = without_dropped(before, draft.table)  # A later action may reuse a name.
            draft.table = with_originals(draft.table, node.args.get("originals", ()))
            draft.table = with_new_sequences(draft.table, old, current)
            alteration = draft.finished()
            return with_fields(alteration, table=with_links(alteration.table, current))

        if is_rename(in_passes[-1][1]) or in_passes == written:
            return applied(written)
        try:
            return applied(in_passes)
        except CrescandoError:
            with suppress(CrescandoError):
                return applied(written)
            raise

    run.check()
    apply_alteration(run.dispatcher, target.name, plan, run.left_s, run.dispatcher.backend.catalog.tables)


def _identity_options(action: Node) -> dict[str, Any]:
    return {"restart": action.value} if action.key == "restart" else dict(action.value)


def _alters_only_sequence(run: StatementRun, table: TableSchema, actions: Sequence[Node]) -> bool:
    """Apply identity options to the sequence that a column's default names, if there is no other action."""
    if any(each.key not in ("set identity", "restart") for each in actions):
        return False
    columns = {table.column(each.name) for each in actions}
    options = {name: value for each in actions for name, value in _identity_options(each).items()}
    if len(columns) != 1 or (column := columns.pop()).sequence_id < 0 or "is_always" in options:
        return False
    change_sequence(run, sequences_in(column.default)[0], options)
    return True


def _detach_sequences(run: StatementRun, table: TableSchema, actions: Sequence[Node]) -> None:
    """In PostgreSQL, a sequence outlasts the changes that end a serial column here."""
    ended = {
        x.name
        for x in actions
        if x.args.get("alters_column")
        and (
            x.key in ("set default", "drop default", "drop not null")
            or (x.key == "set type" and not x.args["to"].value.type.is_integer)
        )
    }
    for each in sequences_of([table]):
        if each.column.is_serial and each.column.name in ended:
            detach_sequence(run, each.name)  # The statement is then translated again.


def _apply(draft: Draft, action: Node, new_id: int, parsed: Parsed) -> None:
    """Apply one action. `new_id` identifies a column that it adds, until the catalog assigns an id."""
    table, args = draft.table, action.args
    match action.key:
        case "add column":
            if not (args["may_exist"] and action.name in table.column_names):
                _require_unused(table, action.name)
                draft.table = with_column(table, action, replace(args["to"].value, id=new_id), draft.catalog)
                draft.added[new_id] = draft.table.columns[-1]
        case "column constraints":
            if new_id in draft.added:
                draft.table = with_constraints(table, action.expressions, draft.catalog)
        case key if PASSES[key] == PASSES["check"]:
            draft.table = with_constraints(table, [action], draft.catalog)
        case "drop column" | "drop constraint":
            is_column, after = action.key == "drop column", table
            names = table.column_names if is_column else table.constraint_names
            if not args["may_be_missing"] or action.name in names:
                after = (without_column if is_column else _without_constraint)(table, action.name)
            draft.drop(after, f"{action.key.removeprefix('drop ')} {action.name!r}", args["behavior"])
        case "set placement":
            draft.table = with_placement(table, action)
        case "rename":
            draft.table = replace(table, primary_key_name=table.key_name, name=args["to"].name)
        case "rename constraint" | "validate constraint" | "alter constraint":
            table = with_names(table) if action.key == "validate constraint" else table
            fields = {"name": args["to"].name} if "to" in args else action.value
            _require_constraint(table, action.name)
            draft.table = changes.with_constraint_changed(table, action.name, **fields)
        case _ if action.this:
            draft.table = _with_column_altered(draft, table.column(action.name), action, parsed)


def _with_column_altered(draft: Draft, column: ColumnDef, action: Node, parsed: Parsed) -> TableSchema:
    table, name, args = draft.table, column.name, action.args
    match action.key:
        case "rename column":
            _require_unused(table, args["to"].name)
            return table.renamed(name, args["to"].name)
        case "set not null" | "drop not null":
            return with_column_changed(table, name, nullable=action.key == "drop not null")
        case "set default" | "drop default":
            if column.identity and column.identity.is_always:
                raise RefusedError(
                    f"column {name!r} is GENERATED ALWAYS; use DROP IDENTITY first", sqlstate="428C9"
                )
            if "sequence" in args:
                return with_sequence(table, name, action.text("sequence"), draft.catalog)
            return with_default(table, name, action)
        case "drop expression":
            return changes.without_expression(table, column, may_be_missing=args["may_be_missing"])
        case "set type":
            return _with_type(draft, column, action, parsed)
        case "add identity":
            if column.identity or column.default:
                raise RefusedError(f"column {name!r} already has a default or an identity; drop it first")
            if "serial" in column.declared.lower():
                table = with_column_changed(table, name, declared="")
            return with_new_identity(table, name, args["identity"], draft.catalog)
        case "drop identity":
            if not args["may_be_missing"]:
                _identity_of(table, column)
            return with_column_changed(table, name, identity=None)
        case "set identity" | "restart":
            options = _identity_options(action)
            identity = replace(
                _identity_of(table, column), **{x: y for x, y in options.items() if x != "restart"}
            )
            if "restart" in options:
                draft.restarts[column.id] = (
                    identity.start if options["restart"] is None else options["restart"]
                )
            return with_column_changed(table, name, identity=identity)
    return table


def _with_type(draft: Draft, column: ColumnDef, action: Node, parsed: Parsed) -> TableSchema:
    new, kind, using = action.args["to"].value, action.args["to"].value.type, action.args["using"]
    default, declared = (
        converted_default(column, kind),
        (column.is_serial and SERIALS.get(kind)) or new.declared,
    )
    fields = {"type": kind, "default": default, "declared": declared, "max_length": new.max_length}
    fields["is_normalised"] = new.is_normalised
    if column.generated and "generated" in action.args:
        fields["generated"] = action.args["generated"].value
    table = with_column_changed(draft.table, column.name, enum=new.enum, domain=new.domain, **fields)
    if own := draft.added.get(column.id):
        draft.added[column.id] = replace(own, type=kind, default=converted_default(own, kind))
    if using:
        draft.using[column.id] = Translator(parsed).expression(using.copy())
    elif column.type is (draft.old.column_by_id(column.id) or column).type:
        draft.using.pop(column.id, None)  # As in PostgreSQL, the last conversion starts from the old value.
    return table


def without_column(schema: TableSchema, name: str) -> TableSchema:
    """Drop a column with its constraints and indexes."""
    dropped = schema.column(name).name
    if dropped in schema.key_columns or dropped in schema.global_key:
        fix = (
            "" if dropped in schema.declared_key else "; first choose another with SET (partition_key = ...)"
        )
        raise RefusedError(
            f"column {dropped!r} is part of a key of table {schema.name!r} and cannot be dropped{fix}"
        )
    if len(schema.columns) == 1:
        raise RefusedError(f"{dropped!r} is the only column of table {schema.name!r}; drop the table instead")
    return schema.without_column(dropped)


def _without_constraint(schema: TableSchema, name: str) -> TableSchema:
    _require_constraint(schema, name)
    return changes.without_constraint(schema, name)


def _require_constraint(schema: TableSchema, name: str) -> None:
    if name not in schema.constraint_names:
        known = ", ".join(map(repr, schema.constraint_names)) or "none"
        raise RefusedError(
            f"table {schema.name!r} has no constraint named {name!r}; it has {known:.500}", sqlstate="42704"
        )


def _require_unused(schema: TableSchema, name: str) -> None:
    if name in schema.column_names:
        raise RefusedError(Refused.COLUMN_EXISTS(column=name, table=schema.name))


def _identity_of(schema: TableSchema, column: ColumnDef) -> Identity:
    if column.identity is None:
        raise RefusedError(f"column {column.name!r} of table {schema.name!r} is not an identity column")
    return column.identity
