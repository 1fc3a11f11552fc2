"""A replication connection that receives changes and acknowledges positions."""

import threading
from collections import deque
from collections.abc import Callable, Iterator
from contextlib import ExitStack, contextmanager, suppress
from time import time
from typing import NamedTuple

from crescando.catalog.constraints import quoted
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection import pgoutput
from crescando_postgres.follow.connection.acknowledgments import Acknowledgments
from crescando_postgres.follow.connection.driver import Link, replication_link
from crescando_postgres.follow.connection.source import Options, Slot, lsn_of
from crescando_postgres.follow.problems import StoppedError, TransientError

FAILOVER_VERSION = 17
"""From this version on, a standby can keep a copy of the slot."""

RETAINED_BYTES = 16 << 20
"""A `Stream` can repeat this much without the source."""

_RECEIVE_BYTES = 1 << 16
_FEEDBACK_S = 0.25
_YEAR_2000_S = 946_684_800


class Progress(NamedTuple):
    """The stored position, and whether the source has named this follower as a synchronous standby."""

    stored: int
    is_synchronous: bool = False


@contextmanager
def streaming(
    options: Options,
    start: int,
    progress: Callable[[], Progress],
    stop: threading.Event,
    given: Link | None = None,
) -> Iterator[Link]:
    """Receive the transactions that commit from ``start`` on, and report the `Progress`.

    A thread sends the feedback, so that a long write to the store does not exceed ``wal_sender_timeout``.
    """
    ended = threading.Event()

    def acknowledge() -> None:
        with suppress(TransientError, StoppedError):  # The receiving thread gets these too.
            while not ended.is_set():
                stored, is_synchronous = progress()
                # Only a flush position makes a connection a synchronous standby; see `acknowledgments`.
                link.send(pgoutput.feedback(stored, stored if is_synchronous else 0, time() - _YEAR_2000_S))
                ended.wait(_FEEDBACK_S)

    with replication_link(options.address, stop, given) as link:
        if link.version >= FAILOVER_VERSION and given is None:  # The slots of earlier releases lack it.
            link.run(f"ALTER_REPLICATION_SLOT {quoted(options.slot)} (FAILOVER true)")
        link.run(
            f"START_REPLICATION SLOT {quoted(options.slot)} LOGICAL {lsn_of(start)} "
            f"(proto_version '1', publication_names {literal(quoted(options.publication))})"
        )
        thread = threading.Thread(target=acknowledge, name="crescando-follow-feedback", daemon=True)
        thread.start()
        try:
            yield link
        finally:
            ended.set()
            thread.join()


class Stream:
    """The messages of a slot, which can be read again from any position that is not yet stored.

    For each new connection, the source decodes all open transactions from their beginning. One connection
    therefore serves the successive readers, each of which ends at DDL or a new copy.

    Attributes
    ----------
    relations : dict of int to bytes
        By OID, the latest Relation message before those that can be repeated.
    is_synchronous : bool
        See `Progress`. The reader sets it.
    """

    def __init__(self, link: Link, options: Options, stop: threading.Event) -> None:
        self._options, self._stop = options, stop
        self._slot = Slot(link, options.slot)
        self.acknowledgments = Acknowledgments(link, self._slot)
        self.relations: dict[int, bytes] = {}
        self.is_synchronous = False
        self._cleanup = ExitStack()
        self._connection: Link | None = None
        self._delivered: deque[bytes] = deque()
        self._n_bytes = 0
        self._is_repeating = False
        self._earliest = self._latest = 0
        """The range of the positions at which a reader can start."""

    @property
    def is_open(self) -> bool:
        """Whether the source is sending."""
        return self._connection is not None and self._connection.is_copying

    def start(self, position: int) -> None:
        """Deliver the transactions that commit from a position on. The reader needs the `relations` first."""
        if self.is_open and self._earliest <= position <= self._latest:
            self._discard_before(position)
            self._is_repeating = True
            return
        self.close()
        self._slot.wait_until_free()
        self.acknowledgments.advance()
        connecting = streaming(self._options, position, self._progress, self._stop)
        self._connection = self._cleanup.enter_context(connecting)
        self._earliest = self._latest = position

    def _progress(self) -> Progress:
        return Progress(self.acknowledgments.stored, self.is_synchronous)

    def receive(self) -> list[bytes]:
        """Return the next messages. Without any, pause."""
        assert self._connection is not None
        if self._is_repeating:
            self._is_repeating = False
            return list(self._delivered)
        while self._n_bytes > RETAINED_BYTES or (
            self._delivered and self._delivered[0][0] == pgoutput.KEEPALIVE
        ):
            self._discard_oldest()
        messages = list(map(bytes, self._connection.receive(_RECEIVE_BYTES)))
        self._delivered += messages
        self._n_bytes += sum(map(len, messages))
        self._latest = max(self._latest, _position_after(messages))
        return messages

    def acknowledge(self, position: int) -> None:
        """Record that no reader will start before a position."""
        self.acknowledgments.stored = position
        self._discard_before(position)

    def _discard_before(self, position: int) -> None:
        while self._delivered:
            oldest = self._delivered[0]
            if _kind_of(oldest) == pgoutput.BEGIN and pgoutput.begin(oldest)[0] >= position:
                break
            self._discard_oldest()

    def _discard_oldest(self) -> None:
        message = self._delivered.popleft()
        self._n_bytes -= len(message)
        if (kind := _kind_of(message)) == pgoutput.BEGIN:
            self._earliest = pgoutput.begin(message)[0] + 1
        elif kind == pgoutput.RELATION:
            self.relations[pgoutput.table_oid(message)[0]] = message

    def close(self) -> None:
        """Disconnect. The next `start` advances the slot."""
        self._cleanup.close()
        self._connection, self.relations = None, {}
        self._delivered.clear()
        self._n_bytes, self._is_repeating = 0, False


def _kind_of(message: bytes) -> int:
    return pgoutput.KEEPALIVE if message[0] == pgoutput.KEEPALIVE else message[pgoutput.KIND]


def _position_after(messages: list[bytes]) -> int:
    """Return the position up to which some messages complete the log, or 0."""
    for message in reversed(messages):
        if (kind := _kind_of(message)) == pgoutput.KEEPALIVE:
            return int(pgoutput.keepalive(message)[0])
        if kind == pgoutput.COMMIT:
            return int(pgoutput.commit(message)[0])
    return 0
