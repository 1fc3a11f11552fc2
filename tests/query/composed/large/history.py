"""Runs the rounds of a seed in the store, and replays them in PostgreSQL.

In a round, one writer commits transactions while threads read. A *state* is the number of the round's
transactions that have ended. Each read must equal PostgreSQL's result in one state between its start and its
end, so a stale result, or one with a part of a transaction, is a difference.
"""

import asyncio
import shutil
from collections import Counter
from concurrent.futures import ThreadPoolExecutor, wait
from contextlib import ExitStack, suppress
from pathlib import Path
from random import Random
from tempfile import TemporaryDirectory
from typing import NamedTuple

import crescando
from crescando.compute import warming
from crescando.engine.scan.programs.teams import MEMBERS_MIN
from crescando.files import load_file
from crescando.spec import ClusterSpec
from tests.compute.compiled import using
from tests.query.composed.comparison import Outcome, attempt, canonical_rows
from tests.query.composed.expressions import render
from tests.query.composed.large import engine, tables
from tests.query.composed.large.changes import Changes
from tests.query.composed.large.queries import BALANCES, FAILING, LargeQueries, crowd, probes, teams
from tests.query.composed.vocabulary import USER_TYPES, ZONES

READERS = 8
SHAPES = 16
TRANSACTIONS = 16
EVENTS = "growth", "first NULL", "purge", "schema change", "move", "crash", "restart"
"""Each round but the first has one. A move runs during its round, and the others precede theirs."""

_RESULT_ROWS_MAX = 3_000
_TIMEOUT_S = 120


class Read(NamedTuple):
    sql: str
    is_sorted: bool = False


class Observation(NamedTuple):
    read: Read
    first_state: int
    last_state: int
    outcome: Outcome


class Difference(NamedTuple):
    place: str
    sql: str
    found: Outcome
    expected: Outcome

    def __str__(self):
        found, expected = self.found, self.expected
        ours, theirs = Counter(found.rows), Counter(expected.rows)
        if ours != theirs and not found.error:
            found = f"{ours.total()} rows, with {list(ours - theirs)[:4]}"
            expected = f"{theirs.total()} rows, with {list(theirs - ours)[:4]}"
        return f"{self.place}: {self.sql}\n  store: {found}\n  postgres: {expected}"


class History(ExitStack):
    """The database of one seed. The seed fixes all statements, but not the timing of the threads."""

    def __init__(self, oracle, seed, n_rows, counts):
        super().__init__()
        self._postgres, self._seed, self._counts, self._rng = oracle.main, seed, counts, Random(seed)
        self._n_rows, self._values = n_rows, tables.Values(self._rng, n_rows)
        self._changes = Changes(self._values)
        self._zone = f"SET TIME ZONE '{self._rng.choice(ZONES)}'"
        self._first_storages, self._replication = [(1, 1), (3, 1), (1, 1), (3, 2), (1, 1)][seed % 5]
        self._n_storages = self._first_storages
        self._shapes = [self._rng.random() for _ in range(SHAPES * 3 // 4)]
        self._results, self._place = {}, f"seed {seed}"
        self._n_started = self._n_ended = 0

    def load(self):
        if loading := warming.warm_kernels():
            loading.join()  # It would switch the kernels later.
        self.enter_context(using("numpy" if self._seed % 3 == 1 else "numba"))
        self.enter_context(engine.scaled_thresholds(self._n_rows, favors_kept=self._seed % 4 == 0))
        self.enter_context(engine.counting_paths(self._counts))
        self._path = Path(self.enter_context(TemporaryDirectory())) / "store"
        self._open()
        self._postgres.execute(f"DROP SCHEMA public CASCADE; CREATE SCHEMA public; {self._zone}")
        self._define(*USER_TYPES, *map(tables.definition, tables.TABLES))
        for name in tables.TABLES:
            self._fill(name)
        self._define(tables.UNIQUE_CARD)
        if self._seed % 2:
            self._define(*tables.FOREIGN_KEYS)
        for each in tables.REFERENCES:
            self._postgres.execute(f"CREATE INDEX ON {each.child} ({', '.join(each.columns)})")
        self._postgres.execute("ANALYZE " + ", ".join(tables.TABLES))

    def _define(self, *statements):
        for sql in statements:
            self._postgres.execute(sql)
            self._store.sql(sql)

    def _fill(self, name):
        file = self._path.with_name("rows.csv")
        file.write_text("\n".join([",".join(tables.TABLES[name].columns), *self._values.rows(name)]))
        options = "FORMAT csv, HEADER, QUOTE '''', NULL 'NULL'"
        with self._postgres.cursor().copy(f"COPY {name} FROM STDIN ({options})") as copy:
            copy.write(file.read_bytes())
        load_file(self._store, file, name, delimiter=",", quote="'", null="NULL", header=True)

    def _open(self):
        spec = ClusterSpec(storages=self._n_storages, replication=self._replication, scan_threads=2)
        store = crescando.open(self._path, sync="os", spec=spec, timeout_s=_TIMEOUT_S)
        self._store = self.enter_context(store)
        store.sql(self._zone)

    def rounds(self, count, kinds):
        """Yield the differences of some rounds, whose events are of the given kinds."""
        events = [None]
        while len(events) < count:
            events += self._rng.sample(kinds, len(kinds))
        writes = {
            "growth": self._changes.growth,
            "first NULL": self._changes.first_nulls,
            "purge": self._changes.purge,
            "schema change": self._changes.schema_change,
        }
        for number, event in enumerate(events[:count]):
            self._place = f"seed {self._seed}, round {number} ({event or 'load'})"
            self._counts[f"rounds with a {event or 'load'}"] += 1
            if event == "crash":
                self._crash()
            elif event == "restart":
                self._restart()
            elif event in writes:
                for sql in writes[event]():
                    yield from self._replay([sql], _write(self._in_store, [sql]))
            yield from self._round(has_move=event == "move")
            if self._rng.random() < 0.3:
                self._store.cluster.checkpoint()

    def _restart(self):
        """Reopen with the first number of storage processes, since a move closes the short way."""
        self._store.close()
        self._n_storages = self._first_storages
        self._open()

    def _crash(self):
        """Continue with the files as they were while the store was open."""
        image = self._path.with_name("image")
        while not image.exists() or _file_sizes(image) != _file_sizes(self._path):
            shutil.rmtree(image, ignore_errors=True)
            with suppress(shutil.Error):  # A checkpoint has removed a file meanwhile.
                shutil.copytree(self._path, image)
        self._store.close()
        shutil.rmtree(self._path)
        image.rename(self._path)
        self._open()

    def _start_move(self):
        cluster = self._store.cluster
        status = cluster.status()
        if not status.standbys:
            cluster.start_storage()
            self._n_storages += 1
        member = status.ring[int(self._rng.random() * len(status.ring))].process
        if self._rng.random() < 0.4:
            return cluster.replace(member)
        return cluster.contract(member) if len(status.ring) > self._replication else cluster.expand()

    def _reads(self):
        """Return the queries of a round. Most shapes recur in every round, with new constants."""
        reads = []
        for shape in self._shapes + [self._rng.random() for _ in range(SHAPES - len(self._shapes))]:
            for _ in range(self._rng.choice([1, 1, MEMBERS_MIN])):
                query = LargeQueries(Random(shape), self._values).statement()
                sql, _, _ = render(query.sql, Random(shape), has_parameters=False)
                reads.append(Read(sql, query.is_sorted))
        return [*map(Read, (*probes(self._values), *FAILING)), *filter(self._is_feasible, reads)]

    def _is_feasible(self, read):
        def count():
            with self._postgres.transaction():
                self._postgres.execute(f"SET LOCAL statement_timeout = {500 + self._n_rows // 200}")
                cursor = self._postgres.execute(f"SELECT * FROM ({read.sql}) q LIMIT {_RESULT_ROWS_MAX}")
                return Outcome(affected=cursor.rowcount)

        outcome = attempt(count)
        if outcome.error or outcome.affected == _RESULT_ROWS_MAX:
            self._counts[f"skipped: {(outcome.error or 'large result').partition(':')[0]}"] += 1
            return False
        self._counts["queries"] += 1
        return True

    def _round(self, *, has_move):
        reads = self._reads()
        transactions = [self._changes.transaction() for _ in range(TRANSACTIONS)]
        move = self._start_move() if has_move else None
        pending, outcomes = self._run(reads, transactions)
        if move:
            move.result(_TIMEOUT_S)
        self._counts["reads"] += len(pending)
        self._counts["reads with rows"] += sum(bool(each.outcome.rows) for each in pending)
        self._counts["reads during a commit"] += sum(each.first_state < each.last_state for each in pending)
        for state in range(TRANSACTIONS + 1):
            if state:
                yield from self._replay(transactions[state - 1], outcomes[state - 1])
            pending = [each for each in pending if each.first_state > state or not self._matches(each)]
            for read, first, last, outcome in pending:
                if last == state:
                    place = f"{self._place}, states {first} to {last}"
                    yield Difference(place, read.sql, outcome, self._results[read])
            pending = [each for each in pending if each.last_state > state]

    def _run(self, reads, transactions):
        """Run each query during the transactions and after them. Return the observations and the outcomes."""
        self._n_started = self._n_ended = 0
        futures, outcomes = [], []
        with ThreadPoolExecutor(READERS) as pool, self._session() as snapshot:
            snapshot.sql("BEGIN ISOLATION LEVEL REPEATABLE READ READ ONLY")
            snapshot.sql("SELECT count(*) FROM regions")
            for number, statements in enumerate(transactions):
                start, end = (each * len(reads) // TRANSACTIONS for each in (number, number + 1))
                batch = [*reads[start:end], Read(BALANCES[number % len(BALANCES)])]
                wait(futures[: -READERS // 2])
                futures += (pool.submit(self._observe, each) for each in batch)
                outcomes.append(_write(self._in_store, statements))
                self._n_started = self._n_ended = number + 1
            together = pool.submit(asyncio.run, self._observe_together(reads))
            # These need the old rows, while the others bring bounds and lookups up to date.
            old = [Observation(each, 0, 0, _read(snapshot.sql, each)) for each in reads[::5]]
        crowded = asyncio.run(self._observe_together([*map(Read, crowd(self._values))]))
        teamed = asyncio.run(self._observe_together([*map(Read, teams(self._values))]))
        # Without a writer, no cycle closes the short way.
        alone = [self._observe(each) for each in reads[self._rng.randrange(2) :: 2]]
        concurrent = [each.result() for each in futures]
        return [*concurrent, *together.result(), *old, *crowded, *teamed, *alone], outcomes

    def _session(self):
        session = self._store.subsession()
        session.sql(self._zone)
        return session

    def _observe(self, read):
        with self._session() as session:
            first_state = self._n_ended
            outcome = _read(session.sql, read)
            return Observation(read, first_state, self._n_started, outcome)

    async def _observe_together(self, reads):
        """Submit queries from an event loop, so that they share scans. Some copies are cancelled."""
        with self._session() as session:
            handles = [session.sql_nowait(each.sql) for each in reads]
            cancelled = [session.sql_nowait(each.sql) for each in reads[::10]]
            await asyncio.sleep(0.005)
            for each in cancelled:
                each.cancel()
            await asyncio.gather(*handles, return_exceptions=True)
            outcomes = [_outcome(read, handle.result) for read, handle in zip(reads, handles, strict=True)]
        return [Observation(x, TRANSACTIONS, TRANSACTIONS, y) for x, y in zip(reads, outcomes, strict=True)]

    def _matches(self, observation):
        if observation.read not in self._results:
            self._results[observation.read] = _read(self._postgres.execute, observation.read)
        expected = self._results[observation.read]
        if expected.error and observation.read.sql in FAILING:
            return bool(observation.outcome.error) and not observation.outcome.is_internal_error
        if expected.error:
            self._counts["reads that PostgreSQL rejects after a write"] += 1
        return bool(expected.error) or observation.outcome == expected

    def _in_store(self, statements):
        if len(statements) == 1:
            self._n_started += 1
            return [getattr(self._store.sql(statements[0]), "affected", 0)]
        with self._store.begin() as transaction:
            counts = [transaction.sql(sql).affected for sql in statements]
            self._n_started += 1
        return counts

    def _in_postgres(self, statements):
        with self._postgres.transaction():
            return [self._postgres.execute(sql).rowcount for sql in statements]

    def _replay(self, statements, found):
        self._results.clear()
        expected = _write(self._in_postgres, statements)
        self._counts["rejected transactions" if expected.error else "transactions"] += 1
        if found.is_internal_error or found.affected != expected.affected:
            yield Difference(self._place, "; ".join(statements), found, expected)


def _outcome(read, fetch):
    return attempt(lambda: Outcome(canonical_rows(fetch(), is_sorted=read.is_sorted)))


def _read(execute, read):
    return _outcome(read, lambda: execute(read.sql))


def _write(commit, statements):
    def counted():
        counts = zip(statements, commit(statements), strict=True)
        return Outcome(affected=sum(n for sql, n in counts if sql.startswith(("INSERT", "UPDATE", "DELETE"))))

    return attempt(counted)


def _file_sizes(folder):
    sizes = {}
    for each in folder.rglob("*"):
        with suppress(FileNotFoundError):
            sizes[each.relative_to(folder)] = each.stat().st_size if each.is_file() else None
    return sizes


def differences(oracle, seed, counts, n_rows, n_rounds, events=EVENTS):
    """Yield the differences of a seed, and add to `counts`."""
    with History(oracle, seed, n_rows, counts) as history:
        history.load()
        yield from history.rounds(n_rounds, events)
