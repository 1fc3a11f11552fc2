"""A replication connection that receives changes and acknowledges positions."""

from __future__ import annotations

import threading
from collections.abc import Callable, Iterator
from contextlib import contextmanager, suppress
from time import time
from typing import NamedTuple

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
