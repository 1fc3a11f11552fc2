"""End a copy's transaction as soon as a session of the source waits for one of its locks."""

import threading
from collections.abc import Iterator
from contextlib import contextmanager, suppress

from crescando_postgres.follow.connection.driver import Address, Link
from crescando_postgres.follow.problems import FollowError, LockedError, SourceError, StoppedError

GAVE_WAY = "its copy has released its locks for a session of the source, and restarts"

_POLL_S = 0.1


class GaveWayError(LockedError):
    """A copy was ended for another session."""


@contextmanager
def giving_way(address: Address, holder: Link) -> Iterator[None]:
    """Watch the locks of ``holder`` on another connection. It raises `GaveWayError` once it has lost them.

    The watcher terminates the backend itself, since the copy may be waiting for the network or the store.
    """
    ended = threading.Event()
    waiters = f"SELECT FROM pg_locks WHERE NOT granted AND {holder.pid} = ANY (pg_blocking_pids(pid)) LIMIT 1"

    def watch() -> None:
        try:
            while not link.run(waiters):
                ended.wait(_POLL_S)
            holder.abort(
                GaveWayError("a copy has released its locks for a session of the source; it restarts")
            )
            with suppress(SourceError):  # The holder also disconnects.
                link.terminate(holder)
        except StoppedError:
            pass
        except FollowError as error:
            holder.abort(error)

    with Link(address, ended) as link:
        thread = threading.Thread(target=watch, name="crescando-follow-locks", daemon=True)
        thread.start()
        try:
            yield
        finally:
            ended.set()
            thread.join()
