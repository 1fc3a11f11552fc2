"""A queue that purges obsolete messages, used for delivery and for retransmission."""

from collections import OrderedDict
from collections.abc import Iterator

from crescando_groups.contract import Message, MessageId
from crescando_groups.semantic.encodings import Bitmap, Enumeration, ItemTag, annotation_of


class PurgingBuffer:
    """A FIFO queue of messages. The cost of a purge does not depend on the queue's length."""

    def __init__(self) -> None:
        self._messages: OrderedDict[MessageId, Message] = OrderedDict()
        self._tagged: dict[tuple[str, bytes], OrderedDict[int, None]] = {}

    def __len__(self) -> int:
        return len(self._messages)

    def __iter__(self) -> Iterator[Message]:
        return iter(self._messages.values())

    def append(self, message: Message) -> None:
        """Add a message. Each sender's messages must be added in order."""
        self._messages[message.id] = message
        if isinstance(annotation_of(message), ItemTag):
            self._tagged.setdefault((message.sender, message.annotation), OrderedDict())[message.number] = (
                None
            )

    def pop(self) -> Message:
        """Remove and return the oldest message."""
        return self._remove(next(iter(self._messages)))

    def trim(self, number: int) -> None:
        """Remove the messages up to a number, in a buffer that holds only one sender's."""
        while self._messages and next(iter(self._messages))[1] <= number:
            self.pop()

    def purge(self, newer: Message) -> list[Message]:
        """Remove and return the messages that `newer` makes obsolete."""
        if not self._messages:
            return []
        return [self._remove(each) for each in list(self._candidates(newer)) if each in self._messages]

    def _candidates(self, newer: Message) -> Iterator[MessageId]:
        match annotation_of(newer):
            case ItemTag():
                for number in self._tagged.get((newer.sender, newer.annotation), ()):
                    if number >= newer.number:
                        break
                    yield newer.sender, number
            case Enumeration(ids):
                yield from ids
            case Bitmap(bits):
                yield from (
                    (newer.sender, newer.number - 1 - n) for n in range(bits.bit_length()) if bits >> n & 1
                )

    def _remove(self, message_id: MessageId) -> Message:
        message = self._messages.pop(message_id)
        if numbers := self._tagged.get(key := (message.sender, message.annotation)):
            del numbers[message.number]
            if not numbers:
                del self._tagged[key]
        return message
