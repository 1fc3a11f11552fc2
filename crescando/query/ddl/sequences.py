"""CREATE, ALTER and DROP SEQUENCE."""

import secrets
from collections.abc import Iterator, Mapping
from contextlib import contextmanager, suppress
from typing import Any

from msgspec.structs import replace

from crescando.catalog.access import OWN, acl_of, with_acl, with_initial_access
from crescando.catalog.names import SEQUENCE_ENTRY, TEMPORARY_NUMBERS, Namespace, namespace_of
from crescando.catalog.namespaces import new_entry
from crescando.catalog.sequences import (
    SERIALS,
    Sequence,
    check_within,
    find_sequence,
    nextval_sql,
    used_sequences,
)
from crescando.catalog.user_types import VALUE
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.alteration.changes import apply_alteration
from crescando.client.alteration.definitions import Alteration
from crescando.client.alteration.dependents import sequence_dependents
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.sequences import missing_sequence, state_of
from crescando.client.locks.catalog import require_unlocked
from crescando.errors import OUTDATED, CrescandoError, PostgresError, Refused, RefusedError
from crescando.query.ddl.changes import with_column_changed
from crescando.query.ddl.sequence_options import with_options
from crescando.query.execute.running import StatementRun
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.clock import CLOCK
from crescando.sql.tree import Parsed

_Options = Mapping[str, Any]
_COLUMN = ColumnDef(VALUE, DataType.INT64, nullable=False)


def _begin(run: StatementRun, name: str) -> SchemaChange:
    run.dispatcher.before_ddl(None)
    run.check()
    return SchemaChange(run.dispatcher, run.left_s, f"the change of sequence {name!r}")


def _found(catalog: Catalog, name: str, *, may_be_missing: bool) -> Sequence | None:
    if (sequence := find_sequence(catalog, name)) is None and (name in catalog or not may_be_missing):
        raise missing_sequence(name, is_table=name in catalog)
    return sequence


def _is_taken(catalog: Catalog, name: str) -> bool:
    indexes = (
        x.namespace.prefix + y for x in catalog.values() for y in (x.key_name, *(z.name for z in x.indexes))
    )
    return name in catalog or name in indexes or find_sequence(catalog, name) is not None


def create_sequence(run: StatementRun, parsed: Parsed) -> None:
    """Execute CREATE SEQUENCE."""
    name, options = parsed.tree.name, parsed.tree.value
    change = _begin(run, name)

    def attempt(catalog: Catalog) -> None:
        if _is_taken(catalog, name):
            if parsed.tree.args["may_exist"]:
                return
            raise PostgresError("42P07", f'relation "{name}" already exists')
        entry = new_entry(SEQUENCE_ENTRY + name, namespace_of(name, catalog), with_options(_COLUMN, options))
        entry = with_initial_access(entry, catalog, CLOCK.get().path.role)
        entry, *owners = _with_owner(catalog, entry, options)
        state = _restarted(entry.columns[0], options)
        try:
            if owners or state:
                change.announce(each.name for each in owners)
                with _staged(change, entry, state) as staged:
                    change.commit([staged, *owners])
            else:
                change.result(change.backend.ddl.create_table(entry))
        except RefusedError as error:
            raise (
                RefusedError(OUTDATED) if Refused.of(error.reason) is Refused.TABLE_EXISTS else error
            ) from None

    change.run(attempt)


@contextmanager
def _staged(
    change: SchemaChange, entry: TableSchema, state: tuple[int, bool] | None
) -> Iterator[TableSchema]:
    """Prepare an entry and its counter, and yield the definition with which a commit publishes both.

    Until then it is a temporary object, which ends with the client.
    """
    backend, scratch = change.backend, Namespace(schema=f"pg_temp_{secrets.choice(TEMPORARY_NUMBERS)}")
    name = SEQUENCE_ENTRY + scratch.prefix + entry.local_name
    staged = change.result(backend.ddl.create_table(new_entry(name, scratch, entry.columns[0])))
    try:
        if state:
            change.result(backend.sequences.set_last_value(staged.id, staged.columns[0].id, *state))
        yield replace(entry, id=staged.id, version=staged.version, columns=staged.columns, locked_by=None)
    except BaseException:
        with suppress(CrescandoError):
            change.result(backend.ddl.drop_table(name))
        raise


def _restarted(column: ColumnDef, options: _Options) -> tuple[int, bool] | None:
    """Return the state of the counter that RESTART asks for."""
    if "restart" not in options:
        return None
    assert column.identity is not None
    value = column.identity.start if options["restart"] is None else options["restart"]
    check_within("RESTART", value, column.identity, column.type)
    return value, False


def _disowned(catalog: Catalog, names: set[str]) -> dict[str, TableSchema]:
    """Return the tables that own one of these entries, without that ownership."""
    return {
        table.name: replace(
            table,
            columns=tuple(replace(x, owns=tuple(y for y in x.owns if y not in names)) for x in table.columns),
        )
        for table in catalog.values()
        if any(names.intersection(each.owns) for each in table.columns)
    }


def _with_owner(catalog: Catalog, entry: TableSchema, options: _Options) -> list[TableSchema]:
    """Return an entry after OWNED BY, followed by the tables that change with it."""
    if "owner" not in options:
        return [entry]
    changed, declared = _disowned(catalog, {entry.stored_name}), ""
    if options["owner"]:
        name, column = options["owner"]
        if (table := changed.get(name) or catalog.get(name)) is None or table.view:
            raise PostgresError("42809", f'sequence cannot be owned by relation "{name}"')
        if table.namespace != entry.namespace:
            raise PostgresError("55000", "sequence must be in same schema as table it is linked to")
        owns, declared = (*table.column(column).owns, entry.stored_name), SERIALS[DataType.INT64]
        changed[name] = with_column_changed(table, column, owns=owns)
    require_unlocked(changed.values())
    return [with_column_changed(entry, VALUE, declared=declared), *changed.values()]


def alter_sequence(run: StatementRun, parsed: Parsed) -> None:
    """Execute ALTER SEQUENCE."""
    node, options = parsed.tree, dict(parsed.tree.value)
    for action in node.expressions:
        if action.key == "rename":
            options["name"] = action.text("to")
        elif action.key != "ignored":
            raise PostgresError(
                "42809", f'"{node.name}" is a sequence, not a table', hint="Use ALTER SEQUENCE."
            )
    change_sequence(run, node.name, options, may_be_missing=node.args["may_be_missing"])


def change_sequence(run: StatementRun, name: str, options: _Options, *, may_be_missing: bool = False) -> None:
    """Apply the parser's `sequence_options`, in which ``name`` is a new stored name."""
    change = _begin(run, name)

    def attempt(catalog: Catalog) -> None:
        if (old := _found(catalog, name, may_be_missing=may_be_missing)) is None or not options:
            return
        require_unlocked([old.host])
        column = with_options(old.column, options)
        assert column.identity is not None
        if "name" in options:
            _check_new_name(catalog, old, options["name"])
        if (state := _restarted(column, options)) is None and column != old.column:
            check_within(
                "RESTART", change.wait(state_of(change.backend, old))[0], column.identity, column.type
            )
            if column.identity.start != old.options.start:
                with suppress(RefusedError):  # It has a counter already.
                    change.result(change.backend.sequences.fix_start(*old.key, old.options.start))
        own = old.host.name, old.column.name
        if old.is_entry:
            _alter_entry(run, change, catalog, old, column, options)
        elif options.get("owner", own) == own and column.type is old.column.type:
            local = options.get("name", "").removeprefix(old.host.namespace.prefix)
            _alter_column(run, old, replace(column, sequence=local or column.sequence), state)
        elif old.column.is_serial:
            attempt(_detach(run, change, catalog, old))
        else:
            hint = f'It belongs to column "{own[1]}" of table "{own[0]}"; alter that instead.'
            raise PostgresError("0A000", "cannot change ownership or type of identity sequence", hint=hint)
        if column != old.column:
            change.result(change.backend.sequences.expire_reserves(*old.key))
        if new := find_sequence(change.backend.catalog.tables, name):
            run.dispatcher.home.current_values.follow(old, new)

    change.run(attempt)


def _check_new_name(catalog: Catalog, sequence: Sequence, name: str) -> None:
    is_owned = sequence.column.is_serial or not sequence.is_entry
    if is_owned and namespace_of(name, catalog) != sequence.host.namespace:
        raise PostgresError(
            "0A000", "cannot move an owned sequence into another schema", hint="Move its table."
        )
    if _is_taken(catalog, name):
        raise PostgresError("42P07", f'relation "{name}" already exists')


def _alter_column(run: StatementRun, old: Sequence, new: ColumnDef, state: tuple[int, bool] | None) -> None:
    def plan(table: TableSchema, _: Catalog) -> Alteration:
        if not table.column(new.name).has_sequence:
            raise missing_sequence(old.name, is_table=False)
        table = with_column_changed(table, new.name, identity=new.identity, sequence=new.sequence)
        return Alteration(table, restarts={new.name: state[0]} if state else {})

    apply_alteration(run.dispatcher, old.host.name, plan, run.left_s)


def _alter_entry(
    run: StatementRun,
    change: SchemaChange,
    catalog: Catalog,
    old: Sequence,
    column: ColumnDef,
    options: _Options,
) -> None:
    name, state = options.get("name", old.name), _restarted(column, options)
    entry = replace(
        old.host, name=SEQUENCE_ENTRY + name, columns=(column,), namespace=namespace_of(name, catalog)
    )
    entry, *owners = _with_owner(catalog, entry, options)
    change.announce(
        x.name for x in (*owners, *catalog.values()) if x in owners or old.name in used_sequences(x)
    )
    is_transaction = run.dispatcher.home is not run.dispatcher
    is_replaced = column.type is not old.column.type or (is_transaction and column != old.column)
    if state is None and not is_replaced:
        change.commit([entry, *owners])
    elif state and entry == old.host and not (owners or is_transaction):
        change.result(change.backend.sequences.set_last_value(*old.key, *state))
    else:  # Only the counter of a new entry takes effect with the commit, and can be rolled back.
        _succeed(change, catalog, old, replace(entry, first_id=entry.stable_id), owners, state)


def _succeed(
    change: SchemaChange,
    catalog: Catalog,
    old: Sequence,
    entry: TableSchema,
    tables: list[TableSchema],
    state: tuple[int, bool] | None = None,
) -> Catalog:
    """Replace a sequence by an entry that continues it, or that starts at `state`, and redefine `tables`."""
    linked = [x for x in catalog.values() if any(each.sequence_id == old.host.id for each in x.columns)]
    changed = {each.name: each for each in (*linked, *tables)}
    with change.locking([old.host, *linked]) as held:
        change.result(change.backend.sequences.expire_reserves(*old.key))
        with _staged(change, entry, state or change.wait(state_of(change.backend, old))) as staged:
            unlocked = (replace(x, version=held.get(name, x).version) for name, x in changed.items())
            return change.commit([staged, *unlocked], [held[old.host.name]] if old.is_entry else [])


def detach_sequence(run: StatementRun, name: str) -> None:
    """Move the sequence of a serial column to an entry, so that it can outlast the column's default."""
    change = _begin(run, name)

    def attempt(catalog: Catalog) -> None:
        if (sequence := find_sequence(catalog, name)) and not sequence.is_entry:
            _detach(run, change, catalog, sequence)

    change.run(attempt)


def _detach(run: StatementRun, change: SchemaChange, catalog: Catalog, old: Sequence) -> Catalog:
    """The column then owns the entry and names it in its default, which means the same as before."""
    table, column = old
    counted = replace(_COLUMN, type=column.type, identity=column.identity, declared=column.declared)
    entry = new_entry(SEQUENCE_ENTRY + old.name, table.namespace, counted)
    entry = with_acl(replace(entry, owner=table.owner), OWN, acl_of(table, ("sequence", column.name)))
    comments = tuple(("", "", text) for *part, text in table.comments if part == ["sequence", column.name])
    fields = {"identity": None, "default": nextval_sql(old.name), "owns": (old.name, *column.owns)}
    new = with_column_changed(table, column.name, declared="", sequence="", **fields)
    new = with_acl(new, ("sequence", column.name), None)
    change.announce([table.name])
    after = _succeed(change, catalog, old, replace(entry, comments=comments), [new])
    run.dispatcher.home.current_values.follow(old, Sequence(after[entry.name], *after[entry.name].columns))
    return after


def drop_sequences(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP SEQUENCE."""
    args, listed = parsed.tree.args, dict.fromkeys(each.name for each in parsed.tree.expressions)
    change = _begin(run, next(iter(listed)))

    def attempt(catalog: Catalog) -> None:
        found = list(
            filter(None, (_found(catalog, x, may_be_missing=args["may_be_missing"]) for x in listed))
        )
        names, dropped = {each.name for each in found}, [each.host for each in found if each.is_entry]
        changed = _disowned(catalog, names)
        for each in (each for each in found if not each.is_entry):
            table, column = changed.get(each.host.name, each.host), each.column
            if not (column.is_serial and args["cascades"]):
                raise PostgresError(
                    "2BP01",
                    f"cannot drop sequence {each.name} because {table.name}.{column.name} requires it",
                    hint="Use CASCADE." if column.is_serial else "Use ALTER COLUMN ... DROP IDENTITY.",
                )
            changed[table.name] = with_column_changed(table, column.name, identity=None, declared="")
        if args["cascades"]:
            tables, views = sequence_dependents({**catalog, **changed}.values(), names)
            changed |= {each.name: each for each in tables}
            dropped += views
        require_unlocked((*changed.values(), *dropped))
        change.announce(changed)
        if found:
            change.commit(list(changed.values()), dropped)

    change.run(attempt)
