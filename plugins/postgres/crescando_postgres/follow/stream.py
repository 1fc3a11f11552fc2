"""A replication connection that receives changes and acknowledges positions."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import time

from crescando.catalog.constraints import quoted
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow import pgoutput
from crescando_postgres.follow.driver import Link, replication_link
from crescando_postgres.follow.problems import StoppedError, TransientError
from crescando_postgres.follow.source import Options, lsn_of

FAILOVER_VERSION = 17
"""From this version on, a standby can keep a copy of the slot."""

_FEEDBACK_S = 0.25
_YEAR_2000_S = 946_684_800


@contextmanager
def streaming(
    options: Options,
    start: int,
    positions: Callable[[], tuple[int, int, bool]],
    stop: threading.Event,
    given: Link | None = None,
) -> Iterator[Link]:
    """Receive the transactions that commit from ``start`` on, and report the `Acknowledgments`.

    A thread sends the feedback, so that a long write to the store does not exceed ``wal_sender_timeout``.
    """
    ended = threading.Event()

    def acknowledge() -> None:
        with suppress(TransientError, StoppedError):  # The receiving thread gets these too.
            sent = 0
            while not ended.is_set():
                (stored, flushed, is_synchronous), now_s = positions(), time() - _YEAR_2000_S
                advance = pgoutput.feedback(flushed, flushed, now_s)
                if is_synchronous:
                    link.send(advance)
                else:
                    link.send(*[advance] * (flushed > sent), pgoutput.feedback(stored, 0, now_s))
                sent = flushed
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
