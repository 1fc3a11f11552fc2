"""The system views of sessions, statements, locks, databases and followers, registered on import."""

from collections import defaultdict
from collections.abc import Iterator
from dataclasses import asdict
from datetime import UTC, datetime
from functools import partial

from crescando.sql.search_path import SearchPath
from crescando_postgres.access.roles import MAIN, roles_of
from crescando_postgres.activity.backends import summed
from crescando_postgres.activity.records import ListedSession, SessionRecord
from crescando_postgres.activity.statements import Entry
from crescando_postgres.catalog.overloads import FUNCTIONS
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.errors import PgError
from crescando_postgres.follow.progress.freshness import all_statuses
from crescando_postgres.follow.status import statuses
from crescando_postgres.session.state import SessionState
from crescando_postgres.types import table_oid

_HIDDEN = "<insufficient privilege>"
_COUNTERS = {
    "xact_commit": "commit",
    "xact_rollback": "rollback",
    "tup_inserted": "insert",
    "tup_updated": "update",
    "tup_deleted": "delete",
    "deadlocks": "deadlock",
    "sessions": "session",
    **{f"sessions_{each}": each for each in ("abandoned", "fatal", "killed")},
}


def _timestamp(seconds: float) -> datetime | None:
    return datetime.fromtimestamp(seconds, UTC) if seconds else None


@rows_of("pg_stat_activity", "session")
def _sessions(session: SessionState) -> Iterator[Row]:
    roles, nulls = roles_of(session.store.schemas()), dict.fromkeys(RELATIONS["pg_stat_activity"].columns)
    for pid, each in session.all_sessions.items():
        record = each.record
        role = roles.by_oid.get(record.role)
        yield {
            **nulls,
            "datid": session.snapshot.databases.get(record.database),
            "datname": record.database,
            "pid": pid,
            "usesysid": record.role,
            "usename": role and role.name,
            "application_name": record.application_name,
            **(_details(each) if roles.may_see(session.guard.role, record.role) else {"query": _HIDDEN}),
        }


def _details(listed: ListedSession) -> Row:
    record = listed.record
    return {
        "client_addr": record.address[0],
        "client_port": record.address[1],
        "backend_start": _timestamp(record.connected_s),
        "xact_start": _timestamp(record.transaction_s),
        "query_start": _timestamp(record.query_s),
        "state_change": _timestamp(record.changed_s),
        "wait_event_type": record.wait_event[0],
        "wait_event": record.wait_event[1],
        "state": record.state,
        "query": listed.query,
        "backend_type": "client backend",
    }


def _statement_entries(session: SessionState) -> Iterator[tuple[int, int, Entry]]:
    """Yield each entry after the OIDs of its role and its database, which is 0 once that is dropped."""
    snapshot = session.snapshot
    for each in session.siblings.entries():
        role, database, database_id = each.login
        exists = SearchPath(database).with_database_id(snapshot.schemas).database_id == database_id
        yield role, snapshot.databases.get(database, 0) if exists else 0, each


@rows_of("pg_stat_statements", "session")
def _statements(session: SessionState) -> Iterator[Row]:
    roles, columns = roles_of(session.store.schemas()), RELATIONS["pg_stat_statements"].columns
    zeros = {name: 0.0 if kind == "float8" else 0 for name, kind in columns.items()}
    for role, database, each in _statement_entries(session):
        is_visible, mean_s = roles.may_see(session.guard.role, role), each.total_s / each.n_calls
        yield {
            **zeros,
            "userid": role,
            "dbid": database,
            "toplevel": True,
            "queryid": each.query_id if is_visible else None,
            "query": each.query if is_visible else _HIDDEN,
            "calls": each.n_calls,
            "total_exec_time": 1e3 * each.total_s,
            "min_exec_time": 1e3 * each.min_s,
            "max_exec_time": 1e3 * each.max_s,
            "mean_exec_time": 1e3 * mean_s,
            "stddev_exec_time": 1e3 * max(0.0, each.squares / each.n_calls - mean_s**2) ** 0.5,
            "rows": each.n_rows,
            "stats_since": _timestamp(each.since_s),
        }


@FUNCTIONS.define("pg_stat_statements_reset", "oid? oid? int8? -> text", is_volatile=True)
def _reset_statements(session: SessionState, userid: int = 0, dbid: int = 0, queryid: int = 0) -> str:
    if not roles_of(session.store.schemas()).is_superuser(session.guard.role):
        raise PgError("42501", "permission denied for function pg_stat_statements_reset")
    selected = [
        each
        for role, database, each in _statement_entries(session)
        if userid in (0, role) and dbid in (0, database) and queryid in (0, each.query_id)
    ]
    session.waits.append(partial(session.siblings.discard, selected))  # Only the loop may change the entries.
    return ""


@FUNCTIONS.define("pg_blocking_pids", "int4 -> _int4", reads_schemas=True)
def _blocking_pids(session: SessionState, pid: int) -> list[int]:
    listed = session.all_sessions.get(pid)
    return [] if listed is None else sorted(listed.blocking_pids)


@rows_of("pg_locks", "session")
def _locks(session: SessionState) -> Iterator[Row]:
    stores, nulls = (session.backends.store, session.store), dict.fromkeys(RELATIONS["pg_locks"].columns)
    tables = {x.id: table_oid(x) for store in stores for x in store.schemas().values()}
    # Rows are numbered, because their hashes would reveal keys to a login that cannot read them.
    numbers: dict[tuple[int, bytes], int] = {}
    for pid, each in session.all_sessions.items():
        common = {
            "database": session.snapshot.databases.get(each.record.database),
            "virtualtransaction": f"{pid}/{each.record.n_transactions}",
            "pid": pid,
            "fastpath": False,
        }
        for row in (*_data_locks(each, tables, numbers), *_advisory_locks(each.record)):
            yield nulls | common | row


def _data_locks(
    listed: ListedSession, tables: dict[int, int], numbers: dict[tuple[int, bytes], int]
) -> Iterator[Row]:
    for lock in filter(None, (*listed.held, listed.awaited)):
        row: Row = {"locktype": lock.kind, "relation": tables.get(lock.table), "granted": lock in listed.held}
        if lock.kind != "relation":
            number = numbers.setdefault((lock.table, lock.key), len(numbers) + 1)
            if lock.kind == "tuple":
                row["page"], row["tuple"] = divmod(number, 1 << 15)
            else:
                row["objid"] = number
        yield row | {"mode": f"{lock.mode.name.title().replace('_', '')}Lock"}


def _advisory_locks(record: SessionRecord) -> Iterator[Row]:
    for key, is_shared, is_granted in record.advisory_locks:
        high, low = key if key[1:] else (key[0] >> 32, key[0])
        yield {
            "locktype": "advisory",
            "classid": high % (1 << 32),
            "objid": low % (1 << 32),
            "objsubid": len(key),
            "mode": "ShareLock" if is_shared else "ExclusiveLock",
            "granted": is_granted,
        }


@rows_of("pg_stat_database", "session")
def _databases(session: SessionState) -> Iterator[Row]:
    backends = session.backends
    totals = summed([backends.totals(), session.siblings.totals])
    for name, oid in session.snapshot.databases.items():
        counters = defaultdict(int, totals.get(name, {}))
        yield {
            "datid": oid,
            "datname": name,
            "numbackends": partial(_count_sessions, name),  # Other servers are asked only for this column.
            **{column: counters[counter] for column, counter in _COUNTERS.items()},
            "session_time": 1e3 * counters["session_s"],
            "active_time": 1e3 * counters["active_s"],
            "stats_reset": _timestamp(backends.started_s),
        }


def _count_sessions(database: str, session: SessionState) -> int:
    return sum(each.record.database == database for each in session.all_sessions.values())


@rows_of("crescando_followers", "session")
def _followers(session: SessionState) -> Iterator[Row]:
    # A problem can quote the source's address or a row.
    is_trusted = roles_of(session.store.schemas()).may_see(session.guard.role, MAIN)
    for each in all_statuses(session.backends.store):
        yield asdict(each) | {
            "lag_seconds": each.lag_s,
            "position": "{:X}/{:X}".format(*divmod(each.position, 1 << 32)),
            "problem": each.problem if is_trusted else each.problem and _HIDDEN,
        }


@rows_of("crescando_omissions", "session")
def _omissions(session: SessionState) -> Iterator[Row]:
    is_trusted = roles_of(session.store.schemas()).may_see(session.guard.role, MAIN)
    for each in statuses(session.backends.store):
        problems = [("changes", *x) for x in each.table_problems.items()]
        problems += [("replica identity", *x) for x in each.identity_problems.items()]
        for kind, name, reason in (*problems, *each.omissions):
            shown = reason if is_trusted else _HIDDEN
            yield {"publication": each.publication, "kind": kind, "name": name, "reason": shown}


@rows_of("crescando_placements", "session")
def _placements(session: SessionState) -> Iterator[Row]:
    for each in session.store.schemas().values():
        if each.is_listed and not each.view and each.namespace.database == session.path.database:
            yield {
                "schemaname": each.namespace.schema,
                "tablename": each.local_name,
                "placement": each.placement,
            }


@rows_of("crescando_placement_advice", "session")
def _placement_advice(session: SessionState) -> Iterator[Row]:
    for each in session.store.placement_advice():
        if each.table.namespace.database == session.path.database:
            yield {
                "schemaname": each.table.namespace.schema,
                "tablename": each.table.local_name,
                "problem": each.problem,
                "fix": each.fix,
            }


FUNCTIONS.add("pg_postmaster_start_time", "-> timestamptz", lambda x: _timestamp(x.backends.started_s))
FUNCTIONS.add("pg_stat_clear_snapshot", "-> text", lambda _: "")  # Each statement reads the views anew.
