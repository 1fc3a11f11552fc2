"""The three encodings of the obsolescence relation (PE02 section 3.3).

An encoding may miss a pair, which only prevents a purge. It must never contain a false pair.
"""

from collections.abc import Callable
from dataclasses import dataclass

import msgspec

from crescando_groups.contract import Message, MessageId

BITMAP_BITS = 64


class ItemTag(msgspec.Struct, frozen=True, array_like=True, tag=0):
    """Makes the sender's earlier messages with the same tag obsolete."""

    item: bytes


class Enumeration(msgspec.Struct, frozen=True, array_like=True, tag=1):
    """Makes the messages with these ``(sender, number)`` identifiers obsolete.

    List indirect predecessors too, because the direct ones may have been purged already.
    """

    ids: tuple[MessageId, ...]


class Bitmap(msgspec.Struct, frozen=True, array_like=True, tag=2):
    """Makes some of the sender's last 64 messages obsolete; bit 0 is the previous one."""

    bits: int


Annotation = ItemTag | Enumeration | Bitmap


@dataclass(frozen=True, slots=True)
class Deferred:
    """An annotator's result, which is resolved once the message's number is known."""

    resolve: Callable[[int], Annotation]


parse = msgspec.msgpack.Decoder(Annotation).decode


def annotation_of(message: Message) -> Annotation | None:
    """Return a message's annotation. An unreadable one makes nothing obsolete, which is always safe."""
    try:
        annotation: Annotation | None = parse(message.annotation) if message.annotation else None
    except msgspec.DecodeError:
        return None
    return annotation


def is_obsoleted(older: Message, newer: Message) -> bool:
    """Return whether the annotation of `newer` makes `older` obsolete."""
    distance = newer.number - older.number if older.sender == newer.sender else 0
    match annotation_of(newer):
        case ItemTag():
            return distance > 0 and older.annotation == newer.annotation
        case Enumeration(ids):
            return older.id in ids
        case Bitmap(bits):
            return distance > 0 and bool(bits >> (distance - 1) & 1)
    return False
