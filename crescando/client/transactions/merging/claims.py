"""Derive the row locks of a merge from the hashes of its staged changes."""

from collections.abc import Iterator, Mapping
from typing import Protocol

from crescando.catalog.constraints import ForeignKey, Unique
from crescando.client.execution.dispatcher import Catalog
from crescando.client.locks.statements.claims import Claim, RowClaim, ValueClaim, claim_on_rows
from crescando.client.transactions.merging.changes import TableChanges
from crescando.client.transactions.merging.effects import Footprint
from crescando.schema import TableSchema
from crescando.sql.tree import LockStrength


class Deferral(Protocol):
    """`LargeChange.defers`."""

    def __call__(self, table: TableSchema, key: ForeignKey | Unique, *, is_gained: bool = True) -> bool:
        """Return whether a transaction verifies a key later."""


def claims_of(
    footprint: Footprint, changes: Mapping[str, TableChanges], tables: Catalog, seed: int, defers: Deferral
) -> Iterator[Claim]:
    """Yield the claims on the changed rows, on their unique values, and on the rows that they reference."""
    for name, own in changes.items():
        table = tables[name]
        uniques = [unique for of, unique in footprint.uniques if of == name]
        referenced = [key.references for _, key in footprint.referenced if key.table == name]
        keys = [own.keys[key] for key in dict.fromkeys([*(each.key for each in uniques), *referenced])]
        # Only an update that changes no key leaves its rows to FOR KEY SHARE.
        strength = LockStrength.UPDATE if any(each.updated for each in keys) else LockStrength.NO_KEY_UPDATE
        if own.updated_rows:
            yield claim_on_rows(table, strength, own.updated_rows, seed)
        if own.deleted_rows:
            yield claim_on_rows(table, LockStrength.UPDATE, own.deleted_rows, seed)
        for each in keys:
            for lost in filter(None, (each.updated, each.deleted)):
                yield ValueClaim.of(table, each.key, LockStrength.UPDATE, lost, seed)
        for unique in uniques:
            if (gained := own.keys[unique.key].gained) and not defers(table, unique):
                yield ValueClaim.of(
                    table, unique.key, LockStrength.NO_KEY_UPDATE, gained, seed, spares_existing=True
                )
    for name, key in footprint.referencing:
        if (gained := changes[name].keys[key.columns].gained) and not defers(tables[name], key):
            yield ValueClaim.of(tables[key.table], key.references, LockStrength.KEY_SHARE, gained, seed)
    for name, key in footprint.referenced:
        parent = changes[key.table].keys[key.references]
        for lost, action in ((parent.deleted, key.on_delete), (parent.updated, key.on_update)):
            if not lost or action not in ("restrict", "no action"):
                continue
            # Another transaction may be deleting the last row that references a lost value.
            if action == "restrict" or not defers(tables[name], key, is_gained=False):
                yield RowClaim.of_hashes(tables[name], key.columns, LockStrength.KEY_SHARE, lost, seed)
