"""The row locks of a write that is sent as one request, although its tables have locks.

A transaction would lock and evaluate each row in the client. A write of many rows claims them instead, so
that its cost depends on the locks of others, and not on its own size; see `statements.implicit`.
"""

from collections.abc import Iterator, Sequence

import numpy as np

from crescando.catalog.constraints import ForeignKey, Key, Unique
from crescando.client.execution.batches import rows_of
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps
from crescando.client.integrity.key_changes import HashBag
from crescando.client.integrity.keys import with_nulls
from crescando.client.locks.statements.claims import Claim, RowClaim, ValueClaim
from crescando.client.locks.table import LockTable
from crescando.client.transactions import write_paths
from crescando.client.transactions.atomic.inserts import InsertedRows
from crescando.client.transactions.buffer.layout import FEW, TableLayout, Values, layout_of
from crescando.client.transactions.buffer.reads import ReadSet, count_of, counting
from crescando.client.transactions.sender import Sender
from crescando.compute.expressions.row_hash import hash_each
from crescando.compute.statement.shape import Kind
from crescando.errors import ReadFailedError
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength


def names_few_rows(session: Dispatcher, writes: Sequence[Request]) -> bool:
    """Return whether some writes are known to be small without a search."""
    n_listed, searches = _listed(session, writes)
    return not searches and n_listed <= write_paths.CLAIMED_ROWS


def is_worth_claiming(session: Dispatcher, writes: Sequence[Request], tables: Sequence[int]) -> Steps[bool]:
    """Return whether testing the locks in the `tables` against claims costs less than locking each row."""
    n_rows, searches = _listed(session, writes)
    if len(searches) > FEW:  # Each lock would be tested against each predicate.
        return False
    locks = LockTable.of(session)
    n_locks = sum(locks.queues.counts.get(each, 0) for each in set(tables))
    n_locks += sum(reply.n_locked for reply in map(locks.replies.get, set(tables)) if reply is not None)
    n_rows_max = max(write_paths.CLAIMED_ROWS, n_locks // 4)
    if searches and n_rows <= n_rows_max:
        reads = [counting(_layout(session, x).read(x.shape.where, x.parameters)) for x in searches]
        try:
            n_rows += sum(map(count_of, (yield from ReadSet.run_unrecorded(Sender(session), reads))))
        except ReadFailedError:  # The write reports the row on which its predicate fails.
            return False
    return n_rows > n_rows_max


def _listed(session: Dispatcher, writes: Sequence[Request]) -> tuple[int, list[Request]]:
    """Return the number of rows that some writes supply or name by key, and the other writes."""
    n_rows, searches = 0, []
    for each in writes:
        if each.shape.columns:
            n_rows += rows_of(each)
        elif (keys := _layout(session, each).named_keys(each)[0]) is not None:
            n_rows += len(keys)
        else:
            searches.append(each)
    return n_rows, searches


def _layout(session: Dispatcher, write: Request) -> TableLayout:
    assert write.schema is not None
    return layout_of(session, write.schema)


def claims_of(session: Dispatcher, writes: Sequence[Request]) -> list[Claim]:
    """Return the claims of inserts, and of updates and deletes that change no key."""
    claims, seed = list[Claim](), int.from_bytes(session.nonce()[:7])
    groups: dict[tuple[TableLayout, Kind], list[Request]] = {}
    for each in writes:
        groups.setdefault((_layout(session, each), each.shape.kind), []).append(each)
    for (layout, kind), own in groups.items():
        if own[0].shape.columns:
            claims += _insert_claims(session, layout, own, seed)
            continue
        table, keys = layout.schema, list[Values]()
        for each in own:
            if len(own) <= FEW or (named := layout.named_keys(each)[0]) is None:
                claims.append(RowClaim.of_write(session, each))
            else:
                keys += named
        if keys:
            strength = LockStrength.UPDATE if kind is Kind.DELETE else LockStrength.NO_KEY_UPDATE
            claims.append(ValueClaim.of(table, table.declared_key, strength, _hashed(keys, seed), seed))
    return claims


def _insert_claims(
    session: Dispatcher, layout: TableLayout, inserts: Sequence[Request], seed: int
) -> Iterator[ValueClaim]:
    table, rows = layout.schema, InsertedRows(layout, inserts)

    def claim(key: Key, of: TableSchema, target: Key, strength: LockStrength) -> ValueClaim:
        values = rows.values(key)
        if isinstance(key, Unique):
            values = list(map(with_nulls, values))
        elif len(key) == 1:
            values = list(zip(values))
        spares = inserts[0].shape.kind is Kind.INSERT and strength is not LockStrength.KEY_SHARE
        return ValueClaim.of(of, target, strength, _hashed(values, seed), seed, spares_existing=spares)

    if table.declared_key:
        yield claim(table.declared_key, table, table.declared_key, LockStrength.NO_KEY_UPDATE)
    for rule in table.enforced_beyond_key:
        if isinstance(rule, Unique):
            yield claim(rule.key, table, rule.key, LockStrength.NO_KEY_UPDATE)
        elif isinstance(rule, ForeignKey) and (parent := session.catalog().get(rule.table)) is not None:
            yield claim(rule.columns, parent, rule.references, LockStrength.KEY_SHARE)


def _hashed(values: Sequence[Values], seed: int) -> HashBag:
    hashes = HashBag()
    hashes.add(np.array(hash_each(seed, values), np.int64).view(np.uint64))
    return hashes
