"""Runs the statements of a seed in the store, in the store without rewrites and cuts, and in PostgreSQL."""

import re
from collections import Counter
from contextlib import ExitStack, closing, contextmanager, nullcontext
from datetime import UTC, datetime, timedelta
from decimal import Decimal
from functools import cached_property, partial, reduce
from operator import and_
from random import Random
from typing import Any, NamedTuple
from unittest.mock import patch

import numpy as np

import crescando
from benchmarks.peers.databases.postgres_server import SETTINGS, PostgresServer
from crescando.query.cut import plan as cut
from crescando.query.cut.cutter import Cutter
from crescando.query.cut.shared_join import SharedJoin
from crescando.query.execute.analytic.query import AnalyticQuery
from tests.query.composed.effects import SEQUENCE, SETTING
from tests.query.composed.expressions import render
from tests.query.composed.queries import Statement
from tests.query.composed.statements import Statements, contents, definition
from tests.query.composed.vocabulary import JSON_VIEW, SERIAL_TABLE, TABLES, USER_TYPES, VIEWS, ZONES

STATEMENTS_PER_SEED = 50

_UNLOCKED = "SELECT * FROM {} FOR UPDATE SKIP LOCKED"
_RESTART_SERIAL = f"SELECT setval('{SERIAL_TABLE}_no_seq', 100)"
_ADVISORY_LOCKS = "SELECT objid, mode FROM pg_locks WHERE locktype = 'advisory' AND pid = pg_backend_pid()"
_ZEROS_IN_JSON = re.compile(r"\.0+(?=[],}])")


class Outcome(NamedTuple):
    rows: list | None = None
    affected: int | None = None
    stored: list | None = None
    unlocked: list | None = None
    locks: list | None = None
    """The advisory locks: key, mode, and the number of times that the session has taken it."""
    setting: str | None = None
    next_value: int | None = None
    sqlstate: str | None = None
    """That of a data error, for a statement that may fail."""
    error: str | None = None
    is_internal_error: bool = False

    def __str__(self):
        return (
            self.error
            or ", ".join(f"{name} {value}" for name, value in self._asdict().items() if value)
            or "no rows"
        )


class Oracle(NamedTuple):
    """Two connections to PostgreSQL. The observer finds the rows that the other one has locked."""

    main: Any
    observer: Any


class Difference(NamedTuple):
    seed: int
    number: int
    sql: str
    parameters: list | None
    outcomes: dict[str, Outcome]

    def __str__(self):
        lines = [f"seed {self.seed}, statement {self.number}: {self.sql}", f"parameters: {self.parameters}"]
        return "\n  ".join(lines + [f"{name}: {each}" for name, each in self._distinctive().items()])

    def _distinctive(self):
        """Return the outcomes without the stored rows that all of them have."""
        common = reduce(and_, (Counter(each.stored) for each in self.outcomes.values()))
        return {
            name: each._replace(stored=list((Counter(each.stored) - common).elements()))
            for name, each in self.outcomes.items()
        }


def _canonical(value):
    """Return a string that equal values of one type share."""
    if isinstance(value, Decimal):
        return f"{value.normalize() + 0:f}n"
    if isinstance(value, float):
        return f"{value + 0:.12g}f"
    if isinstance(value, timedelta):
        return f"{value.total_seconds()}s"
    if isinstance(value, datetime) and value.tzinfo:
        return value.astimezone(UTC).isoformat()
    if isinstance(value, str) and value.startswith(("[", "{")):
        return repr(_ZEROS_IN_JSON.sub("", value))
    if isinstance(value, list | tuple):
        return f"[{', '.join(map(_canonical, value))}]"
    return repr(value)


def canonical_rows(rows, *, is_sorted=False):
    shown = [" ".join(map(_canonical, row)) for row in rows]
    return shown if is_sorted else sorted(shown)


def storages_of(seed):
    return 3 if seed % 8 >= 4 else 1


def _configure(connection):
    """Make a connection accept ``$1``, and return the Python types that the store does."""
    from psycopg import RawCursor
    from psycopg.adapt import Loader
    from psycopg.types.string import TextLoader

    class RealLoader(Loader):
        def load(self, data):
            return float(np.float32(bytes(data).decode()))

    connection.prepare_threshold, connection.cursor_factory = None, RawCursor
    for name in ("json", "jsonb", "uuid", "inet", "cidr"):
        connection.adapters.register_loader(name, TextLoader)
    connection.adapters.register_loader("float4", RealLoader)
    return connection


@contextmanager
def postgres():
    """Yield the `Oracle` of a new server."""
    settings = {**SETTINGS, "shared_buffers": "16MB", "max_wal_size": "64MB", "statement_timeout": "20s"}
    settings["enable_memoize"] = "off"  # It skips the repeated calls of a lateral volatile function.
    with (
        closing(PostgresServer(1 << 27, settings=settings)) as server,
        server.connect() as main,
        server.connect() as observer,
    ):
        yield Oracle(_configure(main), _configure(observer))


@contextmanager
def _counting_paths(counts):
    """Count the calls that succeed, for each path of execution and each split."""

    def counting(owner, name, label):
        function = getattr(owner, name)

        def counted(*args, **options):
            result = function(*args, **options)
            counts[label(*args) if callable(label) else label] += 1
            return result

        return patch.object(owner, name, counted)

    with (
        counting(AnalyticQuery, "run", "uncut in DuckDB"),
        counting(cut, "_remainder", "remainders"),
        counting(SharedJoin, "run", "shared joins"),
        counting(Cutter, "_apply", lambda cutter, rule, *_: rule.__name__),
    ):
        yield


class Comparison(ExitStack):
    """The database of one seed. Each statement starts from the same rows, so any one can run alone."""

    def __init__(self, oracle, seed, counts=None, storages=None):
        super().__init__()
        self.oracle, self.seed, self.counts = oracle, seed, Counter() if counts is None else counts
        self.storages = storages or storages_of(seed)
        rng = Random(seed)
        self._contents = {table: contents(rng, table) for table in TABLES}
        self._views = dict(VIEWS)
        store = crescando.open(storages=self.storages, timeout_s=60)
        self._store = self.enter_context(store)
        self.sessions = {
            execution: self.enter_context(store.subsession(execution=execution))
            for execution in ("auto", "duckdb")
        }
        zone = self._zone = f"SET TIME ZONE '{rng.choice(ZONES)}'"
        sequences = "CREATE SEQUENCE numbers", f"CREATE SEQUENCE {SEQUENCE}"
        setup = [zone, *USER_TYPES, *sequences, *map(definition, TABLES), JSON_VIEW]
        for _, *inserts in self._contents.values():
            setup += inserts
        oracle.main.execute("; ".join(["DROP SCHEMA public CASCADE", "CREATE SCHEMA public", *setup]))
        for sql in setup:
            store.sql(sql)
        for session in self.sessions.values():
            session.sql(zone)
        self._initial_rows = {table: self._stored_rows(table) for table in TABLES}

    @cached_property
    def _connections(self):
        """One connection to the store's PostgreSQL server for each mode of execution."""
        import psycopg
        from crescando_postgres.server import ServerThread

        server, connections = self.enter_context(ServerThread(self._store)), {}
        for execution in self.sessions:
            with patch.object(
                self._store, "subsession", partial(self._store.subsession, execution=execution)
            ):
                connection = self.enter_context(psycopg.connect(server.conninfo, autocommit=True))
            connection.execute(f"{self._zone}; SET statement_timeout = '60s'")
            connections[execution] = _configure(connection)
        return connections

    def _stored_rows(self, table):
        return canonical_rows(self._store.sql(f"SELECT * FROM {table}"))

    def create_views(self):
        """Yield a difference for each view that only PostgreSQL accepts."""
        for number, depth in enumerate([0, 0, 1]):
            rng, name = Random(f"{self.seed} view {number}"), f"v{number}"
            query = Statements(rng, self._views).query(depth)
            sql, _, _ = render(f"CREATE VIEW {name} AS {query.sql}", rng, has_parameters=False)
            if attempt(self._in_postgres, Statement(sql), sql).error:
                continue
            self.oracle.main.execute(sql)
            try:
                self.sessions["auto"].sql(sql)
                self._views[name] = query.columns
            except crescando.errors.CrescandoError as error:
                yield Difference(self.seed, -1, sql, None, {"auto": Outcome(error=str(error))})

    def check(self, number, form=None):
        """Return the first difference of a statement, which may run again with other values."""
        rng = Random(f"{self.seed} {number}")
        statements = Statements(rng, self._views)
        drawn = statements.form()
        statement = statements.statement(form or drawn)
        has_parameters, executions = rng.random() < 0.25, rng.choices([1, 4], weights=[9, 1])[0]
        is_stateful = statement.table or statement.has_effects
        in_transaction = bool(statement.locked) or rng.random() < (0.4 if is_stateful else 0.1)
        self.counts["statements"] += 1
        self.counts["writes"] += bool(statement.table)
        self.counts["writes with ordered RETURNING"] += bool(statement.table) and statement.is_sorted
        self.counts[f"statements of the form {form or drawn}"] += 1
        self.counts[f"statements on {self.storages} storage process{'es' * (self.storages > 1)}"] += 1
        for _ in range(executions):
            literal, sql, values = render(statement.template, rng, has_parameters=has_parameters)
            outcomes = self.outcomes(statement, literal, sql, values, in_transaction)
            if not self.agree(statement, outcomes):
                return Difference(self.seed, number, sql, values, outcomes)
        return None

    def outcomes(self, statement, literal, sql, values, in_transaction=False):
        """Return the outcome of each executor, or none if PostgreSQL rejects the statement."""
        outcomes = {"postgres": self._outcome("postgres", statement, literal, None, in_transaction)}
        if outcomes["postgres"].error:
            self.counts[f"rejected by PostgreSQL: {outcomes['postgres'].error.partition(':')[0]}"] += 1
            return {}
        outcomes["duckdb"] = self._outcome("duckdb", statement, sql, values, in_transaction)
        with _counting_paths(self.counts):
            outcomes["auto"] = self._outcome("auto", statement, sql, values, in_transaction)
        self.counts["executions"] += 1
        self.counts["executions with rows"] += bool(outcomes["auto"].rows or outcomes["auto"].affected)
        return outcomes

    def _outcome(self, executor, statement, sql, values, in_transaction):
        if statement.has_effects:
            connection = self.oracle.main if executor == "postgres" else self._connections[executor]
            run = partial(self._with_effects, connection, statement, sql, values, in_transaction)
        elif executor == "postgres":
            run = partial(self._in_postgres, statement, sql)
        else:
            run = partial(self._in_store, executor, statement, sql, values, in_transaction)
        return attempt(run, may_fail=statement.may_fail)

    def agree(self, statement, outcomes):
        if statement.invariant is None:
            return all(not each.error and each == outcomes["auto"] for each in outcomes.values())
        before = self._initial_rows[statement.table]
        return all(not x.error and statement.invariant(x.rows, before, x.stored) for x in outcomes.values())

    def _in_postgres(self, statement, sql):
        main, observer = self.oracle
        with main.transaction(force_rollback=True):
            if statement.table == SERIAL_TABLE:
                main.execute(_RESTART_SERIAL)
            cursor = main.execute(sql)
            rows = canonical_rows(cursor, is_sorted=statement.is_sorted) if cursor.description else []
            if statement.locked:
                return Outcome(
                    rows, unlocked=canonical_rows(observer.execute(_UNLOCKED.format(statement.locked)))
                )
            if statement.table is None:
                return Outcome(rows)
            return Outcome(
                rows, cursor.rowcount, canonical_rows(main.execute(f"SELECT * FROM {statement.table}"))
            )

    def _in_store(self, execution, statement, sql, values, in_transaction):
        session, table = self.sessions[execution], statement.table
        if table == SERIAL_TABLE:
            self._store.sql(_RESTART_SERIAL)
        with session.begin(locks=True) if in_transaction else nullcontext(session) as runner:
            result = runner.sql(sql, values)
            rows = canonical_rows(result.rows(), is_sorted=statement.is_sorted)
            if statement.locked:
                with self._store.begin(locks=True) as observer:
                    return Outcome(
                        rows, unlocked=canonical_rows(observer.sql(_UNLOCKED.format(statement.locked)))
                    )
        if table is None:
            return Outcome(rows)
        stored = self._stored_rows(table)
        if result.affected or stored != self._initial_rows[table]:
            for restoring in self._contents[table]:
                self._store.sql(restoring)
        return Outcome(rows, result.affected, stored)

    def _with_effects(self, connection, statement, sql, values, in_transaction):
        """Run a statement in either server, and read the state of its session before its transaction ends."""
        connection.execute(f"SET {SETTING} = 'initial'; SELECT setval('{SEQUENCE}', 1000)")
        try:
            with connection.transaction() if in_transaction else nullcontext():
                rows = canonical_rows(connection.execute(sql, values), is_sorted=statement.is_sorted)
                held = sorted(connection.execute(_ADVISORY_LOCKS)) if "advisory" in sql else []
                (setting,) = connection.execute(f"SHOW {SETTING}").fetchone()
            locks = [(key, mode, _release(connection, key, mode)) for key, mode in held]
        except Exception:
            connection.execute("SELECT pg_advisory_unlock_all()")
            raise
        (next_value,) = connection.execute(f"SELECT nextval('{SEQUENCE}')").fetchone()
        outcome = Outcome(rows, locks=locks, setting=setting, next_value=next_value)
        if statement.table:
            stored = canonical_rows(connection.execute(f"SELECT * FROM {statement.table}"))
            connection.execute("; ".join(self._contents[statement.table]))
            outcome = outcome._replace(stored=stored)
        return outcome


def _release(connection, key, mode):
    """Release an advisory lock of the session, and return how many times it was held."""
    unlock, count = f"SELECT pg_advisory_unlock{'_shared' * (mode == 'ShareLock')}({key})", 0
    while connection.execute(unlock).fetchone()[0]:
        count += 1
    return count


def attempt(run, *args, may_fail=False):
    try:
        return run(*args)
    except Exception as error:  # noqa: BLE001 - an internal error is a difference too
        sqlstate = getattr(error, "sqlstate", None) or ""
        if may_fail and sqlstate.startswith("22"):
            return Outcome(sqlstate=sqlstate)
        is_internal = not isinstance(error, crescando.errors.CrescandoError)
        return Outcome(error=f"{type(error).__name__}: {error}", is_internal_error=is_internal)


def differences(oracle, seed, counts=None, numbers=range(STATEMENTS_PER_SEED), form=None):
    """Yield the differences among some statements of a seed, and add to `counts`."""
    with Comparison(oracle, seed, counts) as comparison:
        yield from comparison.create_views()
        yield from filter(None, (comparison.check(number, form) for number in numbers))
