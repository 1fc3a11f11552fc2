"""Checks of the source, its replication slot, and the lock that admits one follower."""

import hashlib
from collections.abc import Set
from time import monotonic
from typing import NamedTuple

from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection.driver import Address, Link
from crescando_postgres.follow.problems import FollowError, TransientError, cannot_resume

REWOUND = 1
"""Replaces a stored position that the source has lost, since its log will reach that position again."""

UPGRADED = 2
"""Replaces the stored position after pg_upgrade, from which on the log continues only new copies."""

_RELEASE_S = 5.0


class Options(NamedTuple):
    """The validated arguments of a follower."""

    address: Address
    publication: str
    slot: str
    as_text: Set[str] = frozenset()
    may_recopy: bool = False
    shows_progress: bool = False
    stops_all: bool = False


def position_of(lsn: str) -> int:
    """Convert a log sequence number such as ``16/B374D848``."""
    high, low = lsn.split("/")
    return int(high, 16) << 32 | int(low, 16)


def lsn_of(position: int) -> str:
    """Return a position in PostgreSQL's notation."""
    return f"{position >> 32:X}/{position & 0xFFFFFFFF:X}"


def check_settings(link: Link) -> None:
    """Raise unless the source can decode its log."""
    [[level, is_standby]] = link.run("SELECT current_setting('wal_level'), pg_is_in_recovery()")
    if is_standby == "t":
        raise FollowError("the source is a standby server; follow its primary")
    if level != "logical":
        raise FollowError(
            f'the source has wal_level "{level}"; '
            "run ALTER SYSTEM SET wal_level = logical there and restart it"
        )


def identify(link: Link) -> str:
    """Return what distinguishes the source database from all others, whatever its address."""
    return link.run(
        "SELECT system_identifier || '/' || oid FROM pg_control_system(), pg_database "
        "WHERE datname = current_database()"
    )[0][0]


def left_behind(slot: str) -> str:
    """Return the consequence of a slot that no follower uses, and the fix."""
    return (
        f'the replication slot "{slot}" retains the log of the source, and can fill its disk; '
        f"run SELECT pg_drop_replication_slot('{slot}') there"
    )


def probe(link: Link) -> tuple[int, float]:
    """Return the end of the source's durable log, and its clock in seconds since 2000."""
    [[lsn, now_s]] = link.run("SELECT pg_current_wal_flush_lsn(), extract(epoch FROM now() - '2000-01-01')")
    return position_of(lsn), float(now_s)


def writers(link: Link) -> set[int]:
    """Return the open transactions that have written or locked a table. A new slot waits for them."""
    rows = link.run("SELECT transactionid FROM pg_locks WHERE locktype = 'transactionid'")
    return {int(xid) for [xid] in rows}


class Slot:
    """A replication slot, seen through an ordinary connection."""

    def __init__(self, link: Link, name: str) -> None:
        self._link, self.name = link, name

    def try_lock(self) -> bool:
        """Exclude other followers until the connection ends. The slot itself is not held during a copy."""
        key = int.from_bytes(hashlib.sha256(f"crescando {self.name}".encode()).digest()[:7])
        return self._link.run(f"SELECT pg_try_advisory_lock({key})") == [["t"]]

    def exists(self) -> bool:
        """Return whether any database of the source has this slot."""
        return bool(self._read("1"))

    def taken(self, *, is_first_start: bool = False) -> FollowError:
        """Return the error for a slot that this store has not created."""
        other = "choose another name with --slot" if is_first_start else "follow into a new store with --slot"
        return FollowError(
            f'the source already has a replication slot "{self.name}"; {other}, '
            f"or, if nothing uses it, run SELECT pg_drop_replication_slot('{self.name}') there"
        )

    def loss(self, position: int) -> FollowError | None:
        """Return the reason why the slot lacks changes after ``position``, if it does."""
        found = self._read("wal_status, confirmed_flush_lsn, to_jsonb(slot) ->> 'invalidation_reason'")
        name = f'the replication slot "{self.name}"'
        if not found:
            return cannot_resume(f"{name} no longer exists on the source")
        if found[2] == "idle_timeout":
            return cannot_resume(f"{name} was idle for too long (see idle_replication_slot_timeout)")
        if found[2] not in ("", "wal_removed"):
            return cannot_resume(f"the source has invalidated {name} ({found[2]})")
        if found[0] == "lost":
            return cannot_resume(f"the source has discarded the log of {name} (see max_slot_wal_keep_size)")
        if position == REWOUND:
            return cannot_resume(
                "the source has lost commits, in a failover or by being restored from a backup, "
                "or has a new timeline and does not send its history"
            )
        if not found[1] or position_of(found[1]) > position:
            return cannot_resume(f"{name} is ahead of the store, which may have been restored from a backup")
        return None

    def wait_until_free(self) -> None:
        """Wait for the end of the process that served the previous connection."""
        end_s = monotonic() + _RELEASE_S
        while process := "".join(self._read("active_pid")):
            if monotonic() > end_s:
                raise TransientError(
                    f'the replication slot "{self.name}" is in use; if that lasts, '
                    f"run SELECT pg_terminate_backend({process}) on the source"
                )
            self._link.wait(0.02)

    def idle_time(self) -> float | None:
        """Return the time, as in `probe`, if the slot's process is waiting for more log."""
        rows = self._link.run(f"""
            SELECT extract(epoch FROM clock_timestamp() - '2000-01-01')
            FROM pg_replication_slots JOIN pg_stat_activity ON pid = active_pid
            WHERE slot_name = {literal(self.name)} AND lower(wait_event) = 'walsenderwaitforwal'""")
        return float(rows[0][0]) if rows else None

    def advance(self, position: int) -> int:
        """Confirm a position for the idle slot, and return the one from which it retains the log.

        A call frees only the log before the previous position, so a second one frees the rest.
        """
        lsn = literal(lsn_of(position))
        own = f"FROM pg_replication_slots WHERE slot_name = {literal(self.name)}"
        call = f"SELECT pg_replication_slot_advance(slot_name, {lsn}) {own} AND confirmed_flush_lsn <= {lsn}"
        rows = self._link.run(f"{call}; {call}; SELECT restart_lsn {own} AND restart_lsn IS NOT NULL")
        return position_of(rows[0][0]) if rows else 0

    def drop(self) -> None:
        """Drop the slot if it exists."""
        if self._read("database = current_database()") not in ([], ["t"]):
            raise self.taken()
        self.wait_until_free()
        self._read("pg_drop_replication_slot(slot_name)")

    def _read(self, columns: str) -> list[str]:
        rows = self._link.run(
            f"SELECT {columns} FROM pg_replication_slots slot WHERE slot_name = {literal(self.name)}"
        )
        return rows[0] if rows else []
