"""Divide a pinned table into *units*, each of which a backup either reads or takes from the previous one.

A unit is one block of one replica (`engine.storage.row_blocks`), or all blocks of a small table. Its *origin*
is a digest of their stamps, and of all else on which its files depend. Replicas have their rows in different
orders, so all blocks of a key range come from one replica: preferably the one that the previous backup read.
"""

from collections.abc import Container, Iterator, Sequence
from hashlib import blake2b
from typing import NamedTuple

from msgspec.structs import replace

from crescando.client.bulk.part_reader import PartReader
from crescando.client.bulk.pin import Pinned, bind_read
from crescando.client.data.answer import Answer
from crescando.errors import SnapshotExpiredError
from crescando.roles.protocol.pins import PinnedPart
from crescando.schema import TableSchema
from crescando.types import ProcessId

SMALL_ROWS = 1 << 15
"""A table of up to this many rows is one unit, and so usually one file."""


class Unit(NamedTuple):
    """Some blocks, each with its part; or whole parts, without an origin, if the engine has no blocks."""

    origin: str
    reads: Sequence[tuple[PinnedPart, int | None]]


class ReplicaLostError(Exception):
    """The replica that has a unit is not available, so its table must be divided again."""


class TableUnits:
    """The units of the table with some index in a pin's ticket."""

    def __init__(self, pinned: Pinned, index: int, lost: set[ProcessId]) -> None:
        self._pinned, self._index, self._lost = pinned, index, lost
        self.schema: TableSchema = pinned.ticket.tables[index]

    def divide(self, known: Container[str]) -> list[Unit]:
        """Return units that have each row once. `known` has the origins that need not be read."""
        name, holdings = self.schema.name, self._pinned._holdings
        parts = self._pinned.parts(name, 1)
        if not all(holdings[owner].blocks for part in parts for owner in part.owners):
            return [Unit("", [(part, None) for part in self._pinned.parts(name)])]
        units: list[Unit] = []
        for part in parts:
            owners = [each for each in part.owners if each not in self._lost] or part.owners
            choices = (self._blocks(part, (x, *(y for y in owners if y != x))) for x in owners)
            units += max(choices, key=lambda blocks: sum(each.origin in known for each in blocks))
        if sum(part.n_rows for part in parts) > SMALL_ROWS:
            return units
        return [Unit(_digest([x.origin for x in units]), [read for x in units for read in x.reads])]

    def _blocks(self, part: PinnedPart, owners: tuple[ProcessId, ...]) -> list[Unit]:
        """Return the blocks that the first of some replicas has in a part."""
        holding, whole = self._pinned._holdings[owners[0]], replace(part, owners=owners, n_strips=1)
        stamps = holding.blocks[self._index][holding.ranges.index(part.key_range)]
        context = str(owners[0]), tuple(part.key_range), self.schema.id, self.schema.version
        return [Unit(_digest((context, stamp)), [(whole, block)]) for block, stamp in enumerate(stamps)]

    def read(self, unit: Unit) -> Iterator[Answer]:
        """Yield the rows of a unit in pages."""
        dispatcher, ticket = self._pinned._dispatcher, self._pinned.ticket
        request = bind_read(dispatcher, self.schema, None, None)
        for part, block in unit.reads:
            is_block = block is not None
            reader = PartReader(
                dispatcher, ticket, part, request, dispatcher.timeout_s, is_stream=is_block, block=block
            )
            try:
                yield from reader.pages()
            except SnapshotExpiredError as error:
                if not is_block or self._lost.issuperset(part.owners[1:]):
                    raise
                self._lost.add(part.owners[0])
                raise ReplicaLostError from error


def _digest(value: object) -> str:
    return blake2b(repr(value).encode(), digest_size=16).hexdigest()
