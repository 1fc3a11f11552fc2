"""Recognizes the writes of the table API in which equal rows would share their random values.

Storage derives a random value from the row. `client.transactions.buffer.repeated_rows` distinguishes
equal ones.
"""

from crescando.client.execution.batches import BatchSource, writes_of
from crescando.compute.statement.shape import Apply, Kind, Shape, Term
from crescando.expressions.draws import DRAWS
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema

_CHANGES = (Kind.UPDATE, Kind.DELETE)
_OPERATORS = frozenset(operator for operator, _ in DRAWS.values())


def draws_without_key(shape: Shape, schema: TableSchema | None) -> bool:
    """Return whether an update or delete uses random values on a table that can have equal rows."""
    if shape.kind not in _CHANGES or schema is None or schema.declared_key:
        return False
    return _draws(shape.where) or any(_draws(each.term) for each in shape.assignments)


def needs_search(request: Request, source: object) -> bool:
    """Return whether a write has yet to look for equal rows. SQL has done so before it sends one."""
    return any(draws_without_key(x.shape, x.schema) for x in writes_of(request)) and _is_table_call(source)


def _is_table_call(source: object) -> bool:
    if isinstance(source, BatchSource):
        return any(map(_is_table_call, source.sources))
    if origin := getattr(source, "origin", None):  # It was resent.
        return _is_table_call(origin)
    return getattr(source, "is_table_call", False)


def _draws(term: Term | None) -> bool:
    return isinstance(term, Apply) and (term.op in _OPERATORS or any(map(_draws, term.args)))
