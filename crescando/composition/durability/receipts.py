"""Log the outcomes of messages, so that the clients of a shared directory learn them after its holder's end.

A *receipt* is in the same log record as the effect of its message. Checkpoints carry it until its client has
acknowledged the outcome. A message that a client still awaits has therefore taken effect exactly if recovery
finds its receipt.

Recovery writes those receipts to the file `OUTCOMES` of the old generation, just before it deletes that.
Each client has opened the file in advance, so it can read it however many holders have followed.
"""

from collections import deque
from collections.abc import Callable, Iterable, Sequence

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import scope_of
from crescando.composition.durability.log import LogReader
from crescando.composition.durability.logged_columns import column_of, values_of
from crescando.composition.durability.stored_replica import StoredReplica
from crescando.engine.write_results import Rejection, Remark, Written
from crescando.types import ProcessId

OUTCOMES = "outcomes"

RETURNED_BYTES_MAX = 8 << 20
"""A receipt omits larger returned rows."""

EXPELLED_MAX = 128
"""The most expelled clients whose receipts are kept. They may be dead, or only suspended."""

_DECODER = msgspec.msgpack.Decoder(stored.Receipts)


class ReceiptBook:
    """The receipts of one storage process that its clients may still need."""

    def __init__(self) -> None:
        self._kept: dict[ProcessId, deque[stored.Receipt]] = {}
        self._unlogged: list[stored.Receipt] = []
        self._expelled: dict[ProcessId, int] = {}
        """The position of each expulsion, in their order."""
        self._forgotten = -1
        self._acknowledged: dict[ProcessId, int] = {}

    def acknowledge(self, client: ProcessId, upto: int) -> None:
        """Note that a client has the outcomes up to a message number. Any thread may call this."""
        self._acknowledged[client] = upto

    def add_writes(self, client: ProcessId, written: Written) -> None:
        """Record executed writes."""
        if len(written):
            self._add(client, stored.Receipt(str(client), written.number.item(-1), _stored_counts(written)))

    def add_change(self, client: ProcessId, number: int) -> None:
        """Record a configuration message that has changed the stored state."""
        if client.role == "client":
            self._add(client, stored.Receipt(str(client), number))

    def _add(self, client: ProcessId, receipt: stored.Receipt) -> None:
        self._unlogged.append(receipt)
        self._kept.setdefault(client, deque()).append(receipt)

    def follow_members(
        self, sender: ProcessId, position: int, is_member: Callable[[ProcessId], bool]
    ) -> None:
        """Take note of the clients that a configuration message has added or removed."""
        if not is_member(sender):
            self._kept.pop(sender, None)  # It has left, and awaits nothing.
        elif sender.role == "client":
            self._kept.setdefault(sender, deque())
        for client in self._kept:
            if client not in self._expelled and not is_member(client):
                self._expelled[client] = position
        while len(self._expelled) > EXPELLED_MAX:
            oldest = next(iter(self._expelled))
            self._forgotten = self._expelled.pop(oldest)
            self._kept.pop(oldest, None)

    def forget_rows(self) -> None:
        """Drop the returned rows, which may have deleted values."""
        self._kept = {client: deque(map(_without_rows, kept)) for client, kept in self._kept.items()}

    def take_unlogged(self) -> tuple[stored.Receipt, ...]:
        """Return the receipts for the next log record."""
        while self._acknowledged:
            client, upto = self._acknowledged.popitem()
            kept = self._kept.get(client)
            while kept and kept[0].number <= upto:
                kept.popleft()
        unlogged, self._unlogged = self._unlogged, []
        return tuple(unlogged)

    def encoded(self) -> bytes:
        """Return all receipts, for a checkpoint."""
        clients = {str(client): list(kept) for client, kept in self._kept.items()}
        return msgspec.msgpack.encode(stored.Receipts(clients, self._forgotten))


def recovered_receipts(replicas: Sequence[StoredReplica]) -> bytes:
    """Return the content of `OUTCOMES`, which is empty if a receipt may be lost."""
    if any(each.damage is not None for each in replicas):
        return b""
    return msgspec.msgpack.encode(list(map(_receipts_of, replicas)))


def _receipts_of(replica: StoredReplica) -> stored.Receipts:
    manifest = replica.manifest
    found = _DECODER.decode(manifest.receipts) if manifest.receipts else stored.Receipts({}, -1)
    for record in LogReader(replica.source, replica.folder, manifest.number):
        for receipt in record.receipts:
            found.clients.setdefault(receipt.client, []).append(receipt)
    return found


class Outcomes:
    """The content of `OUTCOMES`."""

    def __init__(self, data: bytes) -> None:
        try:
            self._books = msgspec.msgpack.decode(data, type=list[stored.Receipts])
        except msgspec.DecodeError:  # The successor could not write it.
            self._books = []

    def of(self, client: ProcessId, joined: int, lowest: int) -> list[Written | int] | None:
        """Return the logged writes and configuration numbers from message `lowest` on, or None if unknown.

        The client has sent nothing before log position `joined`.
        """
        name = str(client)
        if not self._books or any(name not in x.clients and x.forgotten > joined for x in self._books):
            return None
        receipts = (each for book in self._books for each in book.clients.get(name, ()))
        return [x.number if x.counts is None else _written(x.counts) for x in receipts if x.number >= lowest]


def _stored_counts(written: Written) -> stored.Counts:
    arrays = written.number, written.position, written.step, written.affected
    remarks = tuple(_stored_remarks(written.remarks)) if written.remarks else ()
    return stored.Counts(np.concatenate(arrays).astype("<i8", copy=False).tobytes(), written.arcs, remarks)


def _stored_remarks(remarks: Sequence[Remark]) -> Iterable[stored.Remark]:
    has_rows = sum(each.returned_bytes for each in remarks) <= RETURNED_BYTES_MAX
    for each in remarks:
        rejection = None if each.rejection is None else (each.rejection.key, each.rejection.cause)
        returned = values_of(each.returned) if has_rows else ()
        yield stored.Remark(each.write, each.arc, each.rejected, rejection, returned)


def _without_rows(receipt: stored.Receipt) -> stored.Receipt:
    if receipt.counts is None:
        return receipt
    remarks = tuple(replace(each, returned=()) for each in receipt.counts.remarks)
    return replace(receipt, counts=replace(receipt.counts, remarks=remarks))


def _written(counts: stored.Counts) -> Written:
    words = np.frombuffer(counts.words, "<i8").astype(np.int64)
    n_writes = len(words) // (3 + len(counts.ranges))
    number, position, step, affected = np.split(words, [n_writes, 2 * n_writes, 3 * n_writes])
    remarks = tuple(
        Remark(
            each.write,
            each.key_range,
            each.rejected,
            None if each.rejection is None else Rejection(*each.rejection),
            tuple(map(column_of, each.returned)),
        )
        for each in counts.remarks
    )
    return Written(number, position, step, scope_of(counts.ranges), affected, remarks)
