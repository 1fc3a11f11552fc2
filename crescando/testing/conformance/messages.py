"""Random messages for a Config, of the kinds that a store sends.

The messages depend only on the random generator and the Config's sorted members and tables. Some are
deliberately invalid and must be refused.
"""

import random
from collections.abc import Callable, Sequence

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, Identity, Unique
from crescando.catalog.hidden import intended_name
from crescando.routing.base import Config
from crescando.routing.batch import Message
from crescando.routing.control import (
    AddColumn,
    CatalogMessage,
    Command,
    CreateTable,
    DropChange,
    DropColumn,
    DropTable,
    Join,
    Leave,
    MessageId,
    Pin,
    Publish,
    Ready,
    Redefine,
    RenameColumn,
    SetCounter,
    SetLock,
    Stage,
    Suspect,
    Trust,
    encode_message,
)
from crescando.routing.rubberband.keyspace import Rebalance
from crescando.routing.rubberband.messages import ConfigMessage, Reconfigure
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.types import FULL_RING, HIDDEN, RING_MAX, KeyRange, MessageKind, ProcessId

Draw = Callable[[random.Random, Config, ProcessId, int], Message]
"""Returns a sender's message with the given number; a join if the sender is not a member."""

DATA_SHARE = 0.8
"""The share of a client's messages that are reads or writes."""
TABLES = 3


def draw_message(rng: random.Random, config: Config, sender: ProcessId, number: int) -> Message:
    """Return a random client read, client write or configuration message."""
    if not config.is_member(sender):
        return _configure(sender, number, Join(sender))
    if sender.role == "client" and rng.random() < DATA_SHARE:
        kind = rng.choice((MessageKind.READ, MessageKind.WRITE))
        table = rng.randrange(-1, TABLES)
        return Message(sender, number, kind, table, draw_ranges(rng), rng.getrandbits(32), b"x")
    if rng.random() < 0.05:
        return Message(sender, number, MessageKind.CONFIG, -1, (), 0, rng.randbytes(rng.randrange(9)))
    return _configure(sender, number, _draw_body(rng, config, sender))


def including(draw: Draw, tables: Sequence[str], commands: Sequence[Command]) -> Draw:
    """Extend a generator so that clients also create the given tables and send the given commands."""
    bodies: list[ConfigMessage] = [*map(_creation, tables), *commands]

    def extended(rng: random.Random, config: Config, sender: ProcessId, number: int) -> Message:
        if sender.role == "client" and config.is_member(sender) and rng.random() > DATA_SHARE:
            return _configure(sender, number, rng.choice(bodies))
        return draw(rng, config, sender, number)

    return extended


def draw_ranges(rng: random.Random) -> tuple[KeyRange, ...]:
    """Draw the key ranges of a data message: a point, the whole ring, or up to three ranges."""
    style = rng.randrange(6)
    if style == 0:
        return (FULL_RING,)
    if style < 3:
        at = rng.choice((0, RING_MAX, rng.randrange(RING_MAX)))
        return (KeyRange(at, at),)
    ends = sorted({rng.randrange(RING_MAX) for _ in range(2 * rng.randint(1, 3))})
    return tuple(KeyRange(low, high) for low, high in zip(ends[::2], ends[1::2], strict=False))


def _draw_body(rng: random.Random, config: Config, sender: ProcessId) -> ConfigMessage:
    everyone = sorted(config.members())
    name = f"t{rng.randrange(TABLES)}"
    match rng.randrange(16):
        case 13 | 14:
            return _redefinition(rng, config, sender)
        case 15 if rng.random() < 0.3:
            return SetLock(name.encode(), rng.randrange(2), rng.choice((None, False, True)))
        case 15:
            expected = rng.choice((None, (0, 0), (1, 1)))
            return SetCounter(rng.randrange(2 * TABLES), rng.randrange(2), rng.randrange(3), expected)
        case 12:
            return Pin(tuple(rng.choices(range(TABLES), k=rng.randint(0, 2))), rng.choice((0.0, 1.0, 1e9)))
        case 10:
            return Reconfigure(Rebalance(rng.choice(everyone), rng.randrange(RING_MAX)), (), None)
        case 11:
            change = MessageId(rng.choice(everyone), rng.randrange(9))
            return Ready(change, rng.randrange(3)) if rng.random() < 0.5 else DropChange(change, "by chance")
        case 0 | 1 | 2 | 3:
            return Suspect(rng.choice(everyone))
        case 4:
            return Trust(rng.choice(everyone))
        case 5:
            return Leave(sender if rng.random() < 0.8 else rng.choice(everyone))
        case 6:
            column = f"x{rng.randrange(3)}"
            if rng.random() < 0.4:
                return RenameColumn(name, rng.choice(("k", "v", "x0")), column)
            return AddColumn(name, ColumnDef(column, DataType.DATE))
        case 7:
            columns = (DropTable(name), DropColumn(name, rng.choice(("k", "x0", "x1"))))
            return columns[rng.randrange(2)]
        case 8:
            return Join(rng.choice(everyone))
    return _creation(name)


def _redefinition(rng: random.Random, config: Config, sender: ProcessId) -> CatalogMessage:
    """Draw new constraints, a rename, a view, or the next step of a rewrite or of a transaction's draft."""
    other = f"t{rng.randrange(TABLES)}"
    tables: Sequence[TableSchema] = getattr(config, "tables", ())  # A bare Config has no catalog.
    table = rng.choice(tables or [_creation(other).schema])
    if name := intended_name(table):
        return rng.choice((Publish(0), Publish(0, (replace(table, name=name),))))
    if table.locked_by:
        copy = next((each for each in tables if each.name == f"{HIDDEN}{table.id}"), None)
        if copy is None:
            return CreateTable(replace(table, name=f"{HIDDEN}{table.id}", constraints=()))
        return Redefine((replace(copy, name=table.name),), ((table.id, table.version),))
    key = ForeignKey(("k",), other, on_delete="cascade")
    match rng.randrange(7):
        case 0:
            return CreateTable(TableSchema("view", table.columns[:1], "", view="SELECT 1"))
        case 1:
            return Redefine((replace(table, name=other),))
        case 2:
            return Redefine((replace(table, constraints=rng.choice(((), (Unique(("v",)),), (key,)))),))
        case 3:
            return Redefine((), ((table.id, table.version - rng.randrange(2)),))
        case 4:
            return Stage(
                0, 1, ((table.id, table.version),), (replace(table, id=-1, name=f"{HIDDEN}x${other}"),)
            )
    return Redefine((replace(table, locked_by=sender),))


def _creation(name: str) -> CreateTable:
    columns = (ColumnDef("k", DataType.INT64, False, identity=Identity()), ColumnDef("v", DataType.STRING))
    return CreateTable(TableSchema(name, columns, "k", ("k",)))


def _configure(sender: ProcessId, number: int, body: ConfigMessage) -> Message:
    return Message(sender, number, MessageKind.CONFIG, -1, (), 0, encode_message(body))
