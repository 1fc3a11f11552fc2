"""Decide which statements of a batch can trigger their foreign key actions together.

Each must trigger them as if it ran alone, in order. Consecutive ones form a *unit* where that has the same
result, because the actions of a unit share their scans.
"""

from collections.abc import Sequence
from functools import cache

from crescando.client.execution.dispatcher import Catalog
from crescando.compute.statement.shape import Kind
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema


def units_of(
    schema: TableSchema, catalog: Catalog, statements: Sequence[Sequence[Request]]
) -> Sequence[Sequence[Request]]:
    """Return the writes of each unit."""
    keys = [each.key for each in schema.referenced_by]
    if len(statements) == 1 or all(each.on_delete == each.on_update == "no action" for each in keys):
        return [[each for writes in statements for each in writes]]

    @cache
    def can_merge(kind: Kind) -> bool:
        if kind is Kind.DELETE:
            return _deletes_commute(schema, catalog)
        return kind is Kind.INSERT or all(each.on_update == "no action" for each in keys)

    units: list[list[Request]] = []
    previous = None
    for writes in statements:
        kinds = {each.shape.kind for each in writes}
        if kinds == previous and len(kinds) == 1 and can_merge(writes[0].shape.kind):
            units[-1] += writes
        else:
            units.append(list(writes))
        previous = kinds
    return units


def _deletes_commute(schema: TableSchema, catalog: Catalog) -> bool:
    """Return whether the actions of one delete cannot change the outcome of another.

    That holds if they never return to the table, and treat each table that they reach in only one way.
    """
    actions, pending = {schema.name: "delete"}, [schema]
    while pending:
        for each in pending.pop().referenced_by:
            action, child = each.key.on_delete, catalog.get(each.table)
            if child is None or action == "set default" or actions.get(each.table, action) != action:
                return False
            referenced = {name for other in child.referenced_by for name in other.key.references}
            if action == "set null" and referenced.intersection(each.key.columns):
                return False
            if action == "cascade" and each.table not in actions:
                pending.append(child)
            actions[each.table] = action
    return True
