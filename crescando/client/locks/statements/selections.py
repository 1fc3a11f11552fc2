"""Describe by their primary keys the rows that a serializable statement could have selected.

A fence cannot hold a long list of keys, or a condition that can fail. The transaction keeps such a test
itself, and other writers ask whether their keys pass it; see `client.locks.fence_holders`.
"""

from collections.abc import Callable, Sequence

from crescando.client.integrity.key_changes import HashBag
from crescando.client.locks.statements.claims import are_among
from crescando.client.locks.statements.fences import fits_fence
from crescando.client.transactions.atomic.infallible import conjuncts
from crescando.client.transactions.buffer.layout import Values
from crescando.compute.scalar.terms import compile_term
from crescando.engine.validate import columns_of
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, TableSchema

KeyTest = Callable[[Sequence[Values]], bool]
"""Returns whether one of some keys may be selected. Their columns are in the order of the ids."""


def selection_by_hashes(table: TableSchema, column: ColumnDef, hashes: HashBag, seed: int) -> KeyTest:
    """Return the test for the keys whose value of one column has one of some hashes."""
    at = _indices(table)[column.id]
    return lambda keys: any(are_among(hashes.ascending(), seed, [(key[at],) for key in keys]))


def selection_by_predicate(write: Request) -> KeyTest | None:
    """Return the test for those conditions on the primary key that a write's fence omits, if any."""
    table, parameters = write.schema, write.parameters
    assert table is not None
    indices = _indices(table)
    omitted = [each for each in conjuncts(write.shape.where) if not fits_fence(each, parameters)]
    tests = [compile_term(x, indices, parameters) for x in omitted if columns_of(x) <= indices.keys()]
    if not (indices and tests):
        return None
    return lambda keys: any(all(test(key) is not False for test in tests) for key in keys)


def _indices(table: TableSchema) -> dict[int, int]:
    return {key: at for at, key in enumerate(sorted(table.column(x).id for x in table.declared_key))}
