"""Prepare table definitions for the catalog, and work out what a changed one requires of existing rows."""

from collections.abc import Hashable, Mapping
from dataclasses import dataclass, field

from msgspec.structs import replace

from crescando.catalog.constraints import (
    Check,
    Constraint,
    ForeignKey,
    Unique,
    columns_in,
    expressions_of,
    with_columns_renamed,
)
from crescando.catalog.pending import as_valid, is_anticipated, not_null_check, strictest
from crescando.catalog.references import has_same_layout, is_unique_key, linked, retargeted
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import Refused, RefusedError, SpecError, StatementError
from crescando.expressions.binder.arguments import ExpressionLike
from crescando.schema import ColumnDef, HashPartition, TableSchema
from crescando.sql.column_input import input_of


def prepared_schema(schema: TableSchema) -> TableSchema:
    """Validate a definition, and return it with its checks in their stored form.

    Raises `SpecError` or `StatementError` if it is invalid.
    """
    schema = replace(schema.unlocked(), constraints=tuple(schema.constraints), indexes=tuple(schema.indexes))
    schema.validate()
    if generated := [each for each in schema.columns if each.default or each.identity]:
        from crescando.client.execution.defaults import check_default

        for column in generated:
            check_default(column)
    if any(each.generated for each in schema.columns):
        from crescando.client.integrity.generated import with_stored_formulas

        schema = with_stored_formulas(schema)
    constraints = (_stored(x, schema) if expressions_of(x) else x for x in schema.constraints)
    return replace(schema, constraints=tuple(constraints))


def _stored(check: Constraint, schema: TableSchema) -> Constraint:
    from crescando.client.integrity.checks import canonical_check, canonical_unique

    try:
        if isinstance(check, Check):
            return replace(check, expression=canonical_check(check.expression, schema))
        return canonical_unique(check, schema) if isinstance(check, Unique) else check
    except SpecError, StatementError:
        if check.is_enforced:
            raise
        return check  # It is only recorded, so it may use what the store cannot evaluate.


def without_constraint(schema: TableSchema, name: str) -> TableSchema:
    """Return a definition without one constraint, which may be the primary key."""
    if name and name == schema.key_name:
        is_default = schema.partition_key == schema.declared_key[0] and schema.partition == HashPartition()
        placed_by = "" if is_default or schema.is_reference else schema.partition_key
        return replace(schema.keyed_by(()), primary_key_name="", partition_key=placed_by)
    kept = tuple(each for each in schema.constraints if each.name != name)
    if len(kept) == len(schema.constraints):
        names = ", ".join(filter(None, (schema.key_name, *(each.name for each in kept)))) or "none"
        raise StatementError(
            f"table {schema.name!r} has no constraint named {name!r}; it has {names}", sqlstate="42704"
        )
    return replace(schema, constraints=kept)


@dataclass(frozen=True, slots=True)
class Alteration:
    """Everything that one statement changes. The mappings are keyed by the new column names.

    Attributes
    ----------
    table : TableSchema
        The new definition. Columns are matched by id and keep their order; one with a negative id is new.
    using : mapping
        The expression on the old row that supplies a column's values.
    added : mapping
        The definition whose default or identity fills a new column, if it is not the one in `table`.
    restarts : mapping
        The value with which an identity column continues.
    referrers : tuple of TableSchema
        The other tables that lose foreign keys through CASCADE, in their new definitions.
    views : tuple of TableSchema
        The views that CASCADE drops.
    """

    table: TableSchema
    using: Mapping[str, ExpressionLike] = field(default_factory=dict)
    added: Mapping[str, ColumnDef] = field(default_factory=dict)
    restarts: Mapping[str, int] = field(default_factory=dict)
    referrers: tuple[TableSchema, ...] = ()
    views: tuple[TableSchema, ...] = ()

    def filler(self, column: ColumnDef) -> ColumnDef:
        """Return the definition that supplies the values of a new column in the existing rows."""
        return self.added.get(column.name, column)

    def remaining(self, catalog: Catalog) -> Catalog:
        """Return a catalog without what CASCADE removes."""
        dropped = {each.name for each in self.views}
        kept = {name: each for name, each in catalog.items() if name not in dropped}
        return kept | {each.name: each for each in self.referrers}


@dataclass(frozen=True, slots=True)
class Requirements:
    """What must be done before a table can have a new definition.

    Attributes
    ----------
    table : TableSchema
        The new definition, with its foreign keys resolved.
    is_rewritten : bool
        Whether the rows must be copied. Only a copy can take effect together with new identity counters.
    not_null : list of ColumnDef
        The existing columns that must be checked for NULL.
    constraints : list of (TableSchema, Constraint)
        The constraints to validate, each with the new definition of the table that declares it.
    identities : list of ColumnDef
        The new identity columns, whose counters must pass their values.
    relinked : list of str
        The other tables whose foreign keys, or list of referencing ones, change.
    """

    table: TableSchema
    is_rewritten: bool
    not_null: list[ColumnDef]
    constraints: list[tuple[TableSchema, Constraint]]
    identities: list[ColumnDef]
    relinked: list[str]

    @property
    def needs_rows(self) -> bool:
        """Whether the table must be locked and read."""
        return bool(self.is_rewritten or self.not_null or self.constraints)

    @property
    def other_tables(self) -> list[str]:
        """The tables at the other end of the foreign keys to validate; some may not exist."""
        names = (
            x
            for table, key in self.constraints
            if isinstance(key, ForeignKey)
            for x in (table.name, key.table)
        )
        return [name for name in dict.fromkeys(names) if name != self.table.name]


def requirements(catalog: Catalog, old: TableSchema, alteration: Alteration) -> Requirements:
    """Compare a table's current definition with its new one.

    Raises `RefusedError` if the new name is taken or a foreign key would have no valid target.
    """
    new, computed = alteration.table, alteration.using
    if new.name != old.name and new.name in catalog:
        raise RefusedError(Refused.TABLE_EXISTS(table=new.name))
    replaced = retargeted(({**catalog, old.name: new}).values(), old, new)
    after = {each.name: each for each in linked(replaced, list(catalog.values()))}
    new = after[new.name]
    before = {x.name: previous for x in new.columns if (previous := old.column_by_id(x.id))}
    added = [each for each in new.columns if each.name not in before]
    converted = {*computed, *(x.name for x in new.columns if is_converted(before.get(x.name, x), x))}
    fillers = ((x, alteration.filler(x)) for x in added)
    filled = converted | {
        x.name for x, own in fillers if own.default or own.identity or own.generated or not x.nullable
    }
    filled |= {x.name for x in new.columns if filled.intersection(columns_in(x.generated))}
    empty = {each.name for each in added} - filled
    resized = {x.name for x in new.columns if x.name not in computed and _keeps_values(before.get(x.name), x)}
    changed = filled - resized

    known = {_meaning(x, old) for x in retargeted([old], old, new)[0].enforced if _is_valid(x)}
    known.add(_meaning(Unique(old.primary_key), old))
    constraints: list[tuple[TableSchema, Constraint]] = [
        (new, each)
        for each in new.enforced
        if _is_valid(each)
        and (
            _meaning(each, new) not in known
            or (filled if expressions_of(each) else changed).intersection(each.columns)
        )
        and (not _exempts_nulls(each) or empty.isdisjoint(each.columns))
    ]
    constraints += [
        (after[each.table], each.key)
        for each in new.referenced_by
        if each.key.is_valid and (changed | empty).intersection(each.key.references)
    ]
    # Only a copy has the added columns, which a CHECK may use and a foreign key may reference.
    used = [each.columns for table, each in constraints if table is new]
    used += [x.references for _, x in constraints if isinstance(x, ForeignKey) and x.table == new.name]
    checks_added = any(map(empty.intersection, used))
    identities = [
        x for x in new.columns if x.has_sequence and not (x.name in before and before[x.name].has_sequence)
    ]
    return Requirements(
        new,
        bool(filled or identities or alteration.restarts) or checks_added or not has_same_layout(old, new),
        [x for x in new.columns if not x.nullable and before.get(x.name, x).nullable],
        constraints,
        identities,
        [name for name, each in after.items() if name != new.name and each != catalog[name]],
    )


def pending_constraints(
    catalog: Catalog, old: TableSchema, needed: Requirements
) -> tuple[Constraint, ...] | None:
    """Return what writes must observe in order to continue during a change; None if they must wait."""
    if needed.is_rewritten:
        return None
    observed = set(map(as_valid, old.established))
    added = [strictest(each) for _, each in needed.constraints if each not in observed]
    for key in added:
        if isinstance(key, ForeignKey) and not (
            key.table in catalog and is_unique_key(catalog[key.table], key.references)
        ):
            return None
    pending = (*added, *(not_null_check(each.name) for each in needed.not_null))
    changes_others = not set(needed.other_tables).issuperset(needed.relinked)
    if changes_others or not is_anticipated(replace(old, pending=pending), needed.table):
        return None
    return pending


def has_new_rules(old: ColumnDef | None, new: ColumnDef) -> bool:
    """Return whether a column's values must be normalised, because it or its declared type is new."""
    if (rules := input_of(new)) is None:
        return False
    if old is None or (before := input_of(old)) is None or old.type is not new.type:
        return True
    return before.form is not rules.form if rules.form else old.declared != new.declared


def is_converted(old: ColumnDef, new: ColumnDef) -> bool:
    """Return whether a column's values may have to change. A shorter length can cut off spaces."""
    if (new.is_canonical and not old.is_canonical) or has_new_rules(old, new):
        return True
    if new.enum and not (old.enum and set(old.enum.labels) <= set(new.enum.labels)):
        return True
    return old.type is not new.type or (new.max_length > 0 and not 0 < old.max_length <= new.max_length)


def _keeps_values(old: ColumnDef | None, new: ColumnDef) -> bool:
    """Return whether a column only gets another integer type, so that the keys on it stay valid."""
    return old is not None and not new.generated and old.type.is_integer and new.type.is_integer


def _exempts_nulls(constraint: Constraint) -> bool:
    """Return whether every row with NULL in one of a constraint's columns satisfies it."""
    if isinstance(constraint, ForeignKey):
        return not constraint.is_match_full
    return isinstance(constraint, Unique) and constraint.key is not constraint


def _is_valid(constraint: Constraint) -> bool:
    return isinstance(constraint, Unique) or constraint.is_valid


def _meaning(constraint: Constraint, table: TableSchema) -> Hashable:
    """Return what a constraint states about rows, whatever it and its columns are called."""
    by_id = with_columns_renamed(constraint, {each.name: str(each.id) for each in table.columns})
    if isinstance(by_id, ForeignKey):
        return by_id.columns, by_id.table, by_id.references, by_id.is_match_full
    if isinstance(by_id, Unique) and by_id.key is by_id:
        return by_id.index.keys, by_id.where, by_id.are_nulls_distinct
    return by_id.expression if isinstance(by_id, Check) else frozenset(by_id.columns)
