"""Pending constraints, which writes observe while a schema change validates the existing rows.

They belong to a table's lock, and end with it. Each is the strictest form of a new rule, so a write that
satisfies them has the same effect whether the change succeeds or fails. Any other write awaits the outcome.
"""

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Constraint, ForeignKey, Unique, quoted
from crescando.schema import TableSchema


def strictest(constraint: Constraint) -> Constraint:
    """Return a constraint that is never deferred, and that refuses a write instead of changing other rows."""
    if isinstance(constraint, ForeignKey):
        constraint = replace(constraint, on_delete="restrict", on_update="restrict", cleared=())
    if isinstance(constraint, Check):
        return constraint
    return replace(constraint, is_deferred=False, is_deferrable=False)


def not_null_check(column: str) -> Check:
    """Return the pending form of NOT NULL."""
    return Check(f"{quoted(column)} IS NOT NULL")


def as_valid(constraint: Constraint) -> Constraint:
    """Return a constraint without NOT VALID, which makes no difference to writes."""
    return constraint if isinstance(constraint, Unique) else replace(constraint, is_valid=True)


def is_anticipated(locked: TableSchema, new: TableSchema) -> bool:
    """Return whether the writes that a lock admits are also valid under a later definition of its table."""
    if locked.pending is None or _without_rules(locked) != _without_rules(new):
        return False
    before, after = _rules(locked), _rules(new)
    are_observed = all((table, strictest(each)) in before for table, each in after - before)
    return are_observed and all(each == strictest(each) for _, each in before - after)


def _rules(table: TableSchema) -> set[tuple[str, Constraint]]:
    """Return what the writes to a table observe, each with the name of the table that declares it."""
    own = [*table.enforced, *(not_null_check(each.name) for each in table.columns if not each.nullable)]
    incoming = {(each.table, as_valid(each.key)) for each in table.referenced_by}
    return incoming.union((table.name, as_valid(each)) for each in own)


def _without_rules(table: TableSchema) -> TableSchema:
    return replace(
        table.unlocked(),
        version=0,
        columns=tuple(replace(each, nullable=True, default="") for each in table.columns),
        constraints=(),
        referenced_by=(),
        has_rules=False,
        originals=(),
        comments=(),
        owner=0,
        acls=(),
    )
