"""Carry a transaction's buffered writes and recorded reads across its own DDL."""

from collections.abc import Collection, Container, Iterable
from dataclasses import replace as with_fields

from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.atomic.guarded import guarded_write
from crescando.client.transactions.buffer.layout import coalesced, layout_of
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.buffer.reads import RecordedRead, digest_of
from crescando.client.transactions.commit.certification import check_size, for_current_version
from crescando.client.transactions.commit.ending import Ending
from crescando.client.transactions.drafts.catalog import PrivateCatalog
from crescando.client.transactions.sender import Sender
from crescando.client.transactions.versions import bound_to, is_equivalent
from crescando.compute.expressions.row_hash import WORD
from crescando.errors import ConflictError, ReadFailedError, TransactionTooLargeError
from crescando.roles.protocol.commits import CONFLICT_MESSAGE
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import TableSchema

FLUSHED_MAX = 256
"""Writes in flight during a flush."""


class BufferedRows:
    """Manages `overlays`, the transaction's own dictionary, which is keyed by the current table names."""

    def __init__(self, sender: Sender, overlays: dict[str, Overlay], catalog: PrivateCatalog) -> None:
        self._sender, self.overlays, self._catalog = sender, overlays, catalog
        self._reads: list[RecordedRead] = []
        """The reads under earlier definitions, which the commit still validates."""
        self._successors: dict[tuple[int, int], TableSchema] = {}
        """By id and version, what the transaction's own locks and hidden columns have made of a table."""

    def is_written(self, name: str) -> bool:
        """Return whether a table has writes that the store lacks."""
        return name in self.overlays and bool(self.overlays[name].log)

    def record_version(self, before: TableSchema, after: TableSchema) -> None:
        """Record a new stored version, which invalidates nothing unless another session has added one."""
        if after.version == before.version + 1:
            self._successors[before.id, before.version] = after
            if (overlay := self.overlays.get(before.name)) is not None:
                used = self._stored(overlay.layout.schema)
                if used.version < before.version and is_equivalent(used, before):
                    self._successors[used.id, used.version] = after

    def _stored(self, schema: TableSchema) -> TableSchema:
        while (later := self._successors.get((schema.id, schema.version))) is not None:
            schema = later
        return schema

    def follow(self, restored: Iterable[Overlay] = ()) -> None:
        """Bind the overlays, or the `restored` ones of a savepoint, to the current definitions."""
        tables, own = {x.id: x for x in self._catalog.current().values()}, self._catalog.definitions.tables
        overlays = {each.layout.schema.id: each for each in (*self.overlays.values(), *restored)}
        for each in self.overlays.values():
            if overlays[each.layout.schema.id] is not each:
                self._keep_reads(each)
        self.overlays.clear()
        for key, overlay in overlays.items():
            old, new = overlay.layout.schema, tables.get(key)
            if new == old:
                self.overlays[old.name] = overlay
            elif new is None and (key in own or self._catalog.is_new(key)):
                self._keep_reads(overlay)
            elif new is None or new.version != self._stored(old).version:
                if key not in own and is_equivalent(old, new):
                    self.overlays[old.name] = overlay
                elif overlay.is_used:
                    raise ConflictError(
                        f"table {old.name!r}, which the transaction uses, was locked, altered or dropped; "
                        "run the transaction again"
                    )
            else:
                self._keep_reads(overlay)
                if overlay.layout.ids == tuple(each.id for each in new.columns):
                    overlay.rebind(layout_of(self._sender.home, new))
                    self.overlays[new.name] = overlay
                else:
                    assert not overlay.log

    def rebind(self, table: TableSchema) -> None:
        """Like `follow`, for one table that the transaction has created, and that keeps its columns."""
        if (overlay := self.overlays.get(table.name)) is not None:
            self._keep_reads(overlay)
            overlay.rebind(layout_of(self._sender.home, table))

    def _keep_reads(self, overlay: Overlay) -> None:
        if overlay.layout.schema.origin >= 0:
            return  # They have been validated, but a savepoint may restore them with their fork.
        if not self._catalog.is_new(overlay.layout.schema.id):
            overlay.record_checks()
            self._reads += overlay.reads.completed
        overlay.reads.completed = []

    def retain_reads(self, tables: Container[int]) -> None:
        """Validate only the reads of some tables, after the statements on the others have been undone."""
        self._reads = [read for read in self._reads if read.check.shape.table in tables]

    def recorded(self, overlays: Collection[Overlay], *, is_complete: bool) -> Steps[list[RecordedRead]]:
        """Return the reads of some tables; if `is_complete`, with those under all earlier definitions."""
        ids, reads = {each.layout.schema.id for each in overlays}, list[RecordedRead]()
        for overlay in overlays:
            for each in (overlay, *overlay.probes.values()):
                yield from each.compact_reads()
            n_recorded = len(overlay.reads.completed)
            overlay.record_checks()
            reads += overlay.reads.completed
            del overlay.reads.completed[n_recorded:]
        return reads + [each for each in self._kept_reads() if is_complete or each.check.shape.table in ids]

    def validate(self, overlays: Collection[Overlay], *, is_complete: bool = False) -> Steps[None]:
        """Raise `ConflictError` unless the `recorded` reads hold."""
        reads = yield from self.recorded(overlays, is_complete=is_complete)
        for start in range(0, len(reads), FLUSHED_MAX):
            part = reads[start : start + FLUSHED_MAX]
            for read, sent in zip(part, self._sender.send([each.check for each in part]), strict=True):
                if (yield from self._digest(read.check, sent)) != (read.digest or 0) & WORD:
                    raise ConflictError(CONFLICT_MESSAGE)

    def _digest(self, check: Request, sent: Pending) -> Steps[int | None]:
        """Return the result of a check, or None if it fails. Another session's fence is a new version."""
        yield sent
        while isinstance(sent.exception(), SchemaChanged):
            current = yield from for_current_version(self._sender, check)
            if (snapshot := self._sender.snapshot) is not None and (table := current.schema) is not None:
                current = bound_to(check, snapshot.schemas.get(table.name, table))
            if current is check:
                return None
            (sent,) = self._sender.send([check := current])
            yield sent
        return None if isinstance(sent.exception(), ReadFailedError) else digest_of(sent.result())

    def fits_one_commit(self, name: str) -> bool:
        """Return whether the `flush` of a table would apply all its writes or none."""
        return not self.is_written(name) or self._as_commit(self.overlays[name]) is not None

    def _as_commit(self, overlay: Overlay) -> list[Request] | None:
        try:
            check_size(writes := overlay.writes(), self._sender.home.backend.request_bytes_max // 2)
        except TransactionTooLargeError:
            return None
        return writes

    def flush(self, name: str, target: TableSchema) -> Steps[int]:
        """Apply a table's buffered writes to a hidden table, which has the rows that they were made for."""
        overlay = self.overlays[name]
        if (writes := self._as_commit(overlay)) is None:
            log = [bound_to(write, target) for each in overlay.log for write in coalesced([each])]
        else:
            log = [guarded_write((), [bound_to(each, target) for each in writes])] if writes else []
        return Ending(self._sender, [overlay]).claiming(self._write(log))

    def _write(self, log: list[Request]) -> Steps[int]:
        position = 0
        for start in range(0, len(log), FLUSHED_MAX):
            for each in self._sender.send(log[start : start + FLUSHED_MAX]):
                yield each
                # Another session has changed the original before it was locked.
                if any(count.rejected for count in each.result().counts):
                    raise ConflictError(CONFLICT_MESSAGE)
                position = each.result().position
        return position

    def for_commit(self) -> Steps[tuple[list[RecordedRead], list[Request]]]:
        """Flush the hidden tables, and return the reads and writes of the others."""
        hidden = {name: x for name, x in self.overlays.items() if self._catalog.is_new(x.layout.schema.id)}
        for name, each in list(hidden.items()):
            if len(each.log) > FLUSHED_MAX:
                yield from self.flush(name, each.layout.schema)
                del hidden[name], self.overlays[name]
        log = [bound_to(write, each.layout.schema) for each in hidden.values() for write in each.log]
        yield from Ending(self._sender, list(hidden.values())).claiming(self._write(log))
        for name in hidden:
            del self.overlays[name]
        writes = []
        for overlay in list(self.overlays.values()):
            for each in (overlay, *overlay.probes.values()):
                yield from each.compact_reads()
            self._keep_reads(overlay)
            writes += [bound_to(each, overlay.layout.schema) for each in overlay.writes()]
        return self._kept_reads(), writes

    def _kept_reads(self) -> list[RecordedRead]:
        """Return the reads under earlier definitions, for the versions that the store has now."""
        reads = []
        for read in self._reads:
            assert read.check.schema is not None
            stored = self._stored(read.check.schema)
            # A rollback may have removed a column that was read under the table's lock.
            if all(stored.column_by_id(each.id) for each in read.check.schema.columns):
                reads.append(with_fields(read, check=bound_to(read.check, stored)))
        return reads
