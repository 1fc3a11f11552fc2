"""``pg_export_snapshot`` and SET TRANSACTION SNAPSHOT, which let several sessions read one state."""

import secrets
from typing import Any

from crescando_postgres.activity.peers import Peers
from crescando_postgres.errors import PgError
from crescando_postgres.session.transactions import Transaction


class Exports:
    """The exports and imports of one session, whose `SqlRunner` is `runner`."""

    def __init__(self, runner: Any, transaction: Transaction, peers: Peers) -> None:
        self._runner, self._transaction, self._peers = runner, transaction, peers

    def export(self) -> str:
        """Return an identifier of the transaction's snapshot, which is valid until the transaction ends."""
        if self._transaction.has_savepoints:
            raise PgError("25001", "cannot export a snapshot from a subtransaction")
        if (snapshot := self._runner.export_snapshot()) is None:
            hint = "Call it in a block at REPEATABLE READ or SERIALIZABLE, before any DDL or LOCK."
            raise PgError("0A000", "this transaction has no snapshot to export", hint=hint)
        identifier = f"{secrets.token_hex(4)}-{secrets.token_hex(4)}-1".upper()
        self._peers.snapshots[identifier] = snapshot
        return identifier

    async def adopt(self, identifier: str) -> None:
        """Make the transaction read an exported snapshot."""
        transaction = self._transaction
        if transaction.has_queried or transaction.has_savepoints:
            raise PgError("25001", "SET TRANSACTION SNAPSHOT must be called before any query")
        if not transaction.reads_snapshot:
            levels = "SERIALIZABLE or REPEATABLE READ"
            raise PgError("0A000", f"a snapshot-importing transaction must have isolation level {levels}")
        if not transaction.is_open:
            transaction.open()
        snapshot = await self._peers.find_snapshot(identifier)
        if snapshot is None or not self._runner.import_snapshot(snapshot):
            hint = "The transaction that exported it must still be open."
            raise PgError("22023", f'invalid snapshot identifier: "{identifier}"', hint=hint)
        transaction.has_queried = True
