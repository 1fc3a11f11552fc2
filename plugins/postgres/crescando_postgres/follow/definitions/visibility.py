"""Find the received migrations that the source's catalog does not show yet.

A commit is streamed before it becomes visible, by as long as it waits for a synchronous standby. The log has
no DDL, so storing the rows of such a transaction would apply only a part of it. It keeps its locks while it
waits, and those reveal whether it has DDL.
"""

from collections.abc import Set

from crescando_postgres.follow.connection.driver import Link

_N_IDS = 1 << 32
"""The log has transaction IDs modulo this."""

_MIGRATIONS = """
    WITH locks AS MATERIALIZED (SELECT * FROM pg_locks WHERE granted)
    SELECT transactionid FROM locks WHERE locktype = 'transactionid' AND virtualtransaction IN (
        SELECT virtualtransaction FROM locks WHERE locktype IN ('relation', 'object')
            AND mode NOT IN ('AccessShareLock', 'RowShareLock', 'RowExclusiveLock'))"""


def hidden_migrations(link: Link, committed: Set[int]) -> set[int]:
    """Return those of some committed transactions that may have DDL and are not visible yet."""
    if not committed:
        return set()
    [[snapshot]] = link.run("SELECT pg_current_snapshot()")
    _, limit, listed = snapshot.split(":")
    running = {int(xid) % _N_IDS for xid in listed.split(",") if xid}
    first_unfinished = int(limit)
    hidden = {xid for xid in committed if xid in running or (xid - first_unfinished) % _N_IDS < _N_IDS // 2}
    if not hidden:
        return hidden
    return hidden & {int(xid) for [xid] in link.run(_MIGRATIONS)}
