"""The catalog's protection of followed tables, which only the mirror of their follower may change."""

from crescando.errors import Refused
from crescando.routing.base import Refusal
from crescando.schema import TableSchema


def check_followed(old: TableSchema, new: TableSchema | None) -> None:
    """Refuse DDL on a followed table, unless it leaves the rows and their rules alone, as a comment does."""
    if new is None or _definition(old) != _definition(new):
        raise Refusal(Refused.FOLLOWED(table=old.name))
    if new.referenced_by:
        raise Refusal(Refused.KEY_TO_FOLLOWED(table=old.name))


def _definition(table: TableSchema) -> object:
    columns = [
        (x.id, x.name, x.nullable, x.default, x.identity, x.max_length, bool(x.enum) or x.declared)
        for x in table.columns
    ]
    return table.name, table.options, table.constraints, columns
