"""Random schedules of concurrent sessions, which run step by step on the server and on PostgreSQL.

A step starts one statement, and ends when every session is idle or waits for a lock. The two servers must
complete the same statements with the same results. After a difference that `excuse` accepts, the schedule
continues on the server alone. Either way it must not hang, the `Ledger` must find no lost update or row, and
only a cancelled statement may fail with an error that the data does not explain.

A step can also cancel a statement that waits. The last one may be a *race*, in which all sessions run at once
and some are cancelled at random times.
"""

import random
import re
import select
import time
from collections import Counter
from graphlib import CycleError, TopologicalSorter
from itertools import cycle, islice
from typing import NamedTuple

import psycopg
from crescando_postgres.copy import incoming
from psycopg.pq import DiagnosticField, ExecStatus, TransactionStatus

from crescando.client.futures.waiting import block
from crescando.client.locks import locker
from crescando.client.locks.table import LockTable
from crescando.client.transactions import write_paths
from crescando.client.transactions.buffer import locking_overlay
from crescando.client.transactions.commit import rounds
from crescando.locking.queues import LoggedWait, TableWait

N_SESSIONS, N_STEPS = 4, 28

HANG_S = 20.0
"""How long a statement can neither complete nor wait in the lock table."""

RELEASE_S = 0.5
"""How long the server can take to end a wait that PostgreSQL has ended."""

THRESHOLDS = [
    (write_paths, "REQUEST_ROWS", 4),
    (incoming, "INSERT_ROWS_MAX", 4),
    (rounds, "SHARED_MAX", 4),
    (locking_overlay, "SHARED_MAX", 4),
    (write_paths, "LARGE_ROWS", 2),
    (write_paths, "INSERTED_ROWS", 8),
    (locker, "LOCKS_MAX", 4),
    (write_paths, "BUFFERED_ROWS", 12),
]
"""The sizes above which a write takes another path, lowered so that the statements fall on both sides."""
SIZES = 2, 4, 5, 5, 9, 41

# `tag` identifies a row while its keys change, and `marks` lists the updates that it has received.
TABLES = """
DROP SCHEMA IF EXISTS schedules CASCADE; CREATE SCHEMA schedules; CREATE SEQUENCE numbers;
CREATE TABLE parent (
    tag int, id int PRIMARY KEY, code int UNIQUE, n int CHECK (n >= 0), marks text DEFAULT '');
CREATE TABLE child (
    tag int, id int, part int, parent int REFERENCES parent ON DELETE CASCADE ON UPDATE CASCADE,
    marks text DEFAULT '', PRIMARY KEY (id, part));
CREATE TABLE loose (tag int, id int, n int, marks text DEFAULT '');
CREATE TABLE plain (tag int, id int PRIMARY KEY, n int, marks text DEFAULT '')
"""
RESET = """
DELETE FROM child; DELETE FROM parent; DELETE FROM loose; DELETE FROM plain;
INSERT INTO plain VALUES (8, 1, 0), (9, 2, 0);
INSERT INTO parent VALUES (1, 1, 1, 2), (2, 2, 2, 1), (3, 3, 3, 0);
INSERT INTO child VALUES (4, 1, 1, 1), (5, 2, 1, 2); INSERT INTO loose VALUES (6, 1, 0), (7, 2, 0)
"""
NAMES = ("parent", "child", "loose", "plain")
STRENGTHS = ("UPDATE", "NO KEY UPDATE", "SHARE", "KEY SHARE")

APPEND = "UPDATE {table} SET marks = marks || ' {fresh}' WHERE id = {k} RETURNING tag, marks"
READ = "SELECT tag, marks FROM {table} WHERE id = {k} FOR UPDATE"
INTERFERE = "UPDATE {table} SET marks = marks || ' {fresh}' WHERE tag = {tag} RETURNING tag, marks"
WRITE_BACK = "UPDATE {table} SET marks = '{marks} {fresh}' WHERE tag = {tag} RETURNING tag, marks"
GRANT = "GRANT SELECT ON {table} TO PUBLIC; -- Outside a transaction."
RESTART = "ALTER SEQUENCE numbers RESTART {fresh}00"
SEVERAL_ROWS = [
    "UPDATE parent SET n = n + 1 WHERE n > 0",
    "UPDATE loose SET n = n + 1",
    "UPDATE plain SET n = 2",
    "SELECT tag FROM parent WHERE n < 2 ORDER BY tag FOR UPDATE",
]
CANCEL = "-- Cancel."

# Only the first row of a bulk write can conflict, so both servers wait before they have written any.
BULK_ROWS = {
    "plain (tag, id)": ["{tag}, {k}", "{tag}, {tag}"],
    "loose (tag, id)": ["{tag}, {tag}", "{tag}, {tag}"],
    "parent (tag, id)": ["{tag}, {k}", "{tag}, {tag}"],
    "parent (tag, id, code)": ["{tag}, {tag}, {k}", "{tag}, {tag}, {tag}"],
    "child (tag, id, part, parent)": ["{tag}, {tag}, 1, {k}", "{tag}, {tag}, 1, NULL"],
}
"""For each target, the first row and the others."""
BULK_FORMS = [
    "INSERT INTO {target} VALUES {values}",
    "INSERT INTO {target} SELECT * FROM (VALUES {values}) v",
    "COPY {target} FROM STDIN (FORMAT csv, NULL 'NULL')",
]
BULK = "{bulk}"
FIRST_BULK_TAG = 1000
FEATURES = {
    "bulk": [BULK],
    "new keys": [
        "INSERT INTO plain VALUES ({fresh}, {other}, 0)",
        "INSERT INTO parent VALUES ({fresh}, {other}, NULL, 0)",
        "INSERT INTO parent VALUES ({fresh}, {fresh}, {other}, 0)",
        "INSERT INTO plain VALUES ({fresh}, {other}, 0) ON CONFLICT DO NOTHING",
        "DELETE FROM plain WHERE id = {k}",
    ],
    "rows": [
        "UPDATE parent SET n = n + 1 WHERE id = {k} RETURNING n",
        "UPDATE parent SET n = n - 1 WHERE id = {k}",
        "UPDATE parent SET n = n - 1 WHERE id = {k} AND n > 0",
        "UPDATE parent SET n = n + 2 WHERE code = {k}",
        "UPDATE parent SET code = code, n = 5 WHERE id = {k}",
        "UPDATE parent SET n = n + v.d FROM (VALUES ({k}, 3)) v (k, d) WHERE id = v.k RETURNING n",
        "INSERT INTO parent VALUES ({fresh}, {k}, NULL, 1)",
        "INSERT INTO parent VALUES ({fresh}, {fresh}, {k}, 1)",
        "INSERT INTO parent VALUES ({fresh}, {k}, NULL, 1) ON CONFLICT (id) DO UPDATE SET n = parent.n + 10",
        *SEVERAL_ROWS,
    ],
    "locking queries": [
        "SELECT tag FROM {table} WHERE id = {k} FOR {strength}",
        "SELECT n FROM parent WHERE code = {k} AND n > 0 LIMIT 21 FOR {strength}",
        "SELECT n FROM parent WHERE id = {k} FOR {strength} NOWAIT",
        "SELECT id FROM parent ORDER BY id LIMIT 1 FOR {strength} SKIP LOCKED",
    ],
    "changed keys": [
        "UPDATE {table} SET id = {fresh} WHERE id = {k}",
        "UPDATE parent SET id = {other} WHERE tag = {k}",
        "UPDATE parent SET code = {fresh} WHERE id = {k}",
        "UPDATE parent SET marks = marks || ' {fresh}' WHERE tag = {k} RETURNING tag, marks",
        "DELETE FROM parent WHERE tag = {k} RETURNING tag, 'deleted' AS marks",
    ],
    "cascades": [
        "DELETE FROM parent WHERE id = {k}",
        "DELETE FROM parent USING (VALUES ({k})) v (k) WHERE id = v.k AND n < 2",
        "UPDATE parent SET id = {fresh} WHERE id = {k}",
        "UPDATE child SET parent = {other} WHERE id = {k} AND part = 1",
        "DELETE FROM child WHERE id = {k} AND part = 1",
        "INSERT INTO child VALUES ({fresh}, {fresh}, 1, {k})",
    ],
    "no key": [
        "UPDATE loose SET n = n + 1 WHERE id = {k} RETURNING n",
        "UPDATE loose SET n = n + 1 WHERE id = {k} AND n = 0",
        "DELETE FROM loose WHERE id = {k} RETURNING tag, 'deleted' AS marks",
        "INSERT INTO loose VALUES ({fresh}, {fresh}, 0)",
    ],
    "savepoints": ["SAVEPOINT s", "ROLLBACK TO s"],
    "advisory": [
        "SELECT pg_advisory_lock({k})",
        "SELECT pg_advisory_xact_lock({k})",
        "SELECT pg_advisory_xact_lock_shared({k})",
        "SELECT pg_advisory_unlock_all()",
    ],
    "sequences": [RESTART, "SELECT nextval('numbers') > 0"],
    "table locks": [
        "LOCK {table} IN SHARE MODE",
        "LOCK {table} IN SHARE MODE NOWAIT",
        "LOCK {table} IN ROW EXCLUSIVE MODE",
        "LOCK {table} IN SHARE UPDATE EXCLUSIVE MODE",
    ],
    "exclusive": ["LOCK {table}", "LOCK {table} IN EXCLUSIVE MODE", "TRUNCATE child", "TRUNCATE loose"],
    "queries": ["SELECT * FROM {table} ORDER BY tag", "SELECT id, n FROM parent WHERE code = {k}", GRANT],
}

_WAITS = None, "55P03", "40P01"
"""The outcomes of a statement that has had to wait."""


class ScheduleError(AssertionError):
    """The server hangs, has lost an update, or differs from PostgreSQL."""


class Bulk(str):
    """A statement that inserts rows with new `tags`. A COPY has them as `rows`."""

    __slots__ = ("rows", "tags")

    @classmethod
    def of(cls, rng, fresh, target, k):
        tags = range(first := FIRST_BULK_TAG * fresh, first + rng.choice(SIZES))
        rows = [BULK_ROWS[target][tag > first].format(tag=tag, k=k or tag) for tag in tags]
        statement = cls(
            rng.choice(BULK_FORMS).format(target=target, values=", ".join(f"({x})" for x in rows))
        )
        statement.tags, statement.rows = tags, "".join(f"{row}\n" for row in rows).replace(" ", "")
        return statement


class Sessions:
    """Connections to some servers in turn, whose statements run without threads."""

    def __init__(self, stack, *conninfos):
        connections = [
            stack.enter_context(psycopg.connect(each, autocommit=True, prepare_threshold=None))
            for each in islice(cycle(conninfos), N_SESSIONS + 1)
        ]
        for each in connections:
            each.execute("SET search_path = schedules")
        self.admin, *self.connections = connections
        self.admin.execute(TABLES)
        self.running, self._outcomes, self._impatient = {}, {}, None

    def begin(self, impatient):
        """Begin a schedule, in which one session may have a lock timeout."""
        self.admin.execute(RESET)
        if self._impatient is not None:
            self.connections[self._impatient].execute("RESET lock_timeout")
        if impatient is not None:
            self.connections[impatient].execute("SET lock_timeout = 40")
        self._impatient = impatient

    def status(self, number):
        return self.connections[number].info.transaction_status

    def start(self, number, statement):
        self.connections[number].pgconn.send_query(statement.encode())
        self.running[number] = statement

    def step(self, number, statement, expected=()):
        """Start or cancel a statement, and return the outcomes of those that then complete."""
        if statement == CANCEL:
            self.connections[number].cancel_safe()
        else:
            self.start(number, statement)
        done, start_s = {}, time.monotonic()
        while self.running:
            done |= self.completed()
            elapsed_s = time.monotonic() - start_s
            if elapsed_s > HANG_S:
                raise ScheduleError(f"hang: {self.running}")
            is_due = elapsed_s < RELEASE_S and any(each in self.running for each in expected)
            is_due |= statement == CANCEL and number in self.running
            if self.running and not is_due and self._impatient not in self.running and self.all_wait():
                break
        return done

    def completed(self, timeout_s=0.003):
        """Return the outcomes of the statements that have ended."""
        select.select([self.connections[each] for each in self.running], [], [], timeout_s)
        done = {}
        for number in list(self.running):
            connection = self.connections[number].pgconn
            connection.consume_input()
            while number in self.running and not connection.is_busy():
                if (result := connection.get_result()) is None:
                    done[number] = self._outcomes.pop(number)
                    del self.running[number]
                elif result.status == ExecStatus.COPY_IN:
                    connection.put_copy_data(self.running[number].rows.encode())
                    connection.put_copy_end()
                    connection.flush()
                else:
                    self._outcomes[number] = _outcome(result)
        return done

    def abort(self):
        """End all statements, transactions and locks."""
        for number in self.running:
            self.connections[number].cancel_safe()
        end_s = time.monotonic() + 60
        while self.running:
            assert time.monotonic() < end_s, f"cannot cancel {self.running}"
            self.completed()
        for each in self.connections:
            each.execute("ROLLBACK")
            each.execute("SELECT pg_advisory_unlock_all()")

    def rows(self):
        return [row for name in NAMES for row in self.admin.execute(f"SELECT * FROM {name} ORDER BY tag")]


def _outcome(result):
    """Return an error's SQLSTATE, the rows, or the command tag."""
    if result.status == ExecStatus.FATAL_ERROR:
        return result.error_field(DiagnosticField.SQLSTATE).decode()
    if result.status == ExecStatus.COMMAND_OK:
        return result.command_status.decode()
    rows = ([result.get_value(row, at) for at in range(result.nfields)] for row in range(result.ntuples))
    return [tuple(None if value is None else value.decode() for value in row) for row in rows]


class ServerSessions(Sessions):
    def __init__(self, stack, *servers):
        super().__init__(stack, *(each.conninfo for each in servers))
        self._store = servers[0].store
        self._tables = [LockTable.of(each.store._dispatcher) for each in servers]

    def _waits(self):
        return [wait for table in self._tables for wait in table.all_waits()]

    def all_wait(self):
        """A request to the manager counts once it is blocked there, and no client has more to report."""
        if len(waits := self._waits()) != len(self.running):
            return False
        if not any(each.number for each in waits):
            return True
        for table in self._tables:  # The reply follows the releases that the server has sent.
            listed = table.questions.list_waits()
            assert block(listed, HANG_S)
        is_complete = len(listed.result()) == sum(bool(each.number) for each in waits)
        return is_complete and list(map(id, waits)) == list(map(id, self._waits()))

    def kinds_of_waits(self):
        for wait in self._waits():
            if isinstance(wait, TableWait):
                yield from (x.kind for x in self._store._dispatcher.catalog().values() if x.id == wait.table)
            elif isinstance(wait, LoggedWait):
                yield "catalog"
            else:
                yield "advisory" if wait.holder.is_lasting else "row"


class PostgresSessions(Sessions):
    def __init__(self, stack, conninfo):
        # Its check then runs before the next step, so that the last waiter of a cycle is the victim.
        super().__init__(stack, f"{conninfo} options=-cdeadlock_timeout=1")

    def all_wait(self):
        query = """
            SELECT pid, pg_blocking_pids(pid) FROM pg_locks
            WHERE waitstart < clock_timestamp() - interval '5 ms'"""
        blockers = dict(self.admin.execute(query).fetchall())
        try:
            TopologicalSorter(blockers).prepare()
        except CycleError:
            return False
        return len(blockers) == len(self.running) and all(blockers.values())


class Loaded(NamedTuple):
    tag: int
    table: str


class Truncated(NamedTuple):
    table: str


class Ledger:
    """Derives from the server's replies alone which marks each row must have.

    No row can have the mark of a delete, so one that outlasts its delete is found too. Of a bulk write, all
    rows but the first must exist exactly if it has committed, unless their table was truncated.
    """

    def __init__(self):
        self._committed, self._loaded = set(), set()
        self._pending = {number: [[]] for number in range(N_SESSIONS)}
        """The marks of each transaction, with a further list for each savepoint."""

    def has_savepoint(self, number):
        return len(self._pending[number]) > 1

    def record(self, number, statement, outcome, is_idle):
        pending = self._pending[number]
        is_bulk = isinstance(statement, Bulk) and outcome.startswith(("INSERT", "COPY"))
        if is_bulk:
            table = re.search(r"(\w+) \(", statement)[1]
            pending[-1] += [Loaded(tag, table) for tag in statement.tags[1:]]
        elif outcome == "TRUNCATE TABLE":
            pending[-1].append(Truncated(statement.split()[1]))
        elif "RETURNING tag" in statement and isinstance(outcome, list):
            pending[-1] += [(int(tag), marks.split()[-1]) for tag, marks in outcome]
        elif outcome == "SAVEPOINT":
            pending.append([])
        elif outcome == "ROLLBACK":
            pending[-1] = []
        if is_idle:
            if outcome in ("COMMIT", "TRUNCATE TABLE") or is_bulk or isinstance(outcome, list):
                self._commit(each for entries in pending for each in entries)
            self._pending[number] = [[]]

    def _commit(self, entries):
        for each in entries:
            if isinstance(each, Truncated):
                self._loaded = {x for x in self._loaded if x.table != each.table}
            else:
                (self._loaded if isinstance(each, Loaded) else self._committed).add(each)

    def verify(self, rows):
        """Return the number of committed marks on the remaining rows."""
        tags = {row[0] for row in rows}
        stored = sorted(row[0] for row in rows if row[0] > FIRST_BULK_TAG and row[0] % FIRST_BULK_TAG)
        if stored != (loaded := sorted(each.tag for each in self._loaded)):
            raise ScheduleError(f"lost rows: committed {loaded}, stored {stored}")
        expected = sorted(each for each in self._committed if each[0] in tags)
        if (found := sorted((row[0], mark) for row in rows for mark in row[-1].split())) != expected:
            raise ScheduleError(f"lost update: committed {expected}, stored {found}")
        return len(expected)


class Step(NamedTuple):
    number: int
    statement: str
    waiting: dict
    """The statements that waited before it."""
    ours: dict
    theirs: dict | None


class Schedule:
    """One schedule. It uses a few `FEATURES`, so that their statements meet often."""

    race_share = 0.3

    def __init__(self, ours, theirs, seed):
        self._ours, self._theirs, self._seed = ours, theirs, seed
        self._rng = rng = random.Random(seed)
        self._numbers = range(rng.randint(2, N_SESSIONS))
        self._features = rng.sample(sorted(FEATURES), rng.randint(2, 4))
        if {"exclusive", "queries"} <= set(self._features):  # The server's queries take no table locks.
            self._features.remove("queries")
        if rng.random() < 0.4:
            self._features += ["bulk", "new keys"]
        self._tables = rng.sample(NAMES, rng.randint(1, 2))
        self._ledger, self._steps, self._excuse, self._seen = Ledger(), [], None, set()
        self._write_backs, self._sequence_users, self._in_block = {}, set(), set()
        self._child_writes = Counter()

    def run(self):
        """Return counts of what has happened, or raise `ScheduleError`."""
        impatient = 0 if self._rng.random() < 0.25 else None
        self._ours.begin(impatient)
        self._theirs.begin(impatient)
        try:
            for fresh in range(10, 10 + N_STEPS):
                if self._ours.running and self._rng.random() < 0.1:
                    self._step(self._rng.choice(sorted(self._ours.running)), CANCEL)
                number = self._idle(self._numbers)
                self._step(number, self._statement(number, fresh))
            self._finish()
            if not self._excuse and (rows := self._ours.rows()) != (expected := self._theirs.rows()):
                raise ScheduleError(f"difference: stored {rows}, expected {expected}")
            if self._rng.random() < self.race_share:
                self._race()
            n_marks = self._ledger.verify(self._ours.rows())
        except ScheduleError as error:
            self._ours.abort()
            lines = (f"{x.number}: {x.statement} -> {x.ours}; PostgreSQL {x.theirs}" for x in self._steps)
            raise ScheduleError("\n".join([f"seed {self._seed}: {error}", *lines])) from None
        finally:
            self._theirs.abort()
        return Counter([*self._seen, self._excuse or "equal throughout"]) + Counter(marks=n_marks)

    def _idle(self, numbers):
        if not (idle := [each for each in numbers if each not in self._ours.running]):
            raise ScheduleError(f"hang: {self._ours.running}")
        return self._rng.choice(idle)

    def _finish(self):
        """Release the locks of each session once it is idle, which must end all waits."""
        remaining = list(self._numbers)
        while remaining:
            remaining.remove(number := self._idle(remaining))
            if number in self._in_block:
                self._step(number, "COMMIT")
            if "advisory" in self._features:
                self._step(number, "SELECT pg_advisory_unlock_all()")

    def _race(self):
        """Let all sessions work on one row and load its table at once, while the first two are cancelled."""
        ours, rng, table = self._ours, self._rng, self._rng.choice(["plain", "parent"])
        ours.admin.execute(f"INSERT INTO {table} (tag, id) VALUES (99, 99)")
        ours.connections[0].execute("RESET lock_timeout")
        numbers = iter(range(100, 1000))
        scripts = [iter(self._racing(table, [next(numbers) for _ in range(4)])) for _ in range(N_SESSIONS)]
        statements, end_s = {}, time.monotonic() + HANG_S
        while True:
            for number, script in enumerate(scripts):
                if number not in ours.running and (statement := next(script, None)):
                    ours.start(number, statements.setdefault(number, statement))
                    if number < 2 and rng.random() < (0.8 if statement == "COMMIT" else 0.15):
                        time.sleep(rng.random() * rng.choice([0.0005, 0.005]))
                        ours.connections[number].cancel_safe()
            if not ours.running:
                break
            if time.monotonic() > end_s:
                raise ScheduleError(f"hang: {ours.running}")
            for number, outcome in ours.completed().items():
                self._steps.append(
                    Step(number, statement := statements.pop(number), {}, {number: outcome}, None)
                )
                self._record(number, statement, outcome, is_cancelled=number < 2)
        for each in ours.connections[:2]:  # A cancellation may have hit the last ROLLBACK.
            each.execute("ROLLBACK")
        self._seen.add("race")

    def _racing(self, table, numbers):
        statements = []
        for fresh in numbers:
            if self._rng.random() < 0.25:
                statements.append(Bulk.of(self._rng, fresh, f"{table} (tag, id)", None))
                continue
            # The update borrows the row from a commit in progress, on which the next statement then depends.
            append = APPEND.format(table=table, k=99, fresh=fresh)
            statements += ["BEGIN", f"UPDATE {table} SET n = 1 WHERE id = 99", append]
            statements += [f"INSERT INTO {table} (tag, id) VALUES ({fresh}, {fresh})", "COMMIT"]
        return statements

    def _statement(self, number, fresh):
        rng, status = self._rng, self._ours.status(number)
        if status == TransactionStatus.INERROR:
            return (
                "ROLLBACK TO s" if self._ledger.has_savepoint(number) and rng.random() < 0.7 else "ROLLBACK"
            )
        if read := self._write_backs.pop(number, None):
            return WRITE_BACK.format(fresh=fresh, **read)
        if self._write_backs and rng.random() < 0.5:  # This is the update that could be lost.
            return INTERFERE.format(fresh=fresh, **rng.choice(list(self._write_backs.values())))
        if status == TransactionStatus.IDLE and rng.random() < 0.65:
            return "BEGIN"
        if status == TransactionStatus.INTRANS and rng.random() < 0.2:
            return rng.choice(["COMMIT", "COMMIT", "ROLLBACK"])
        forms = rng.choice([[APPEND, READ], *(FEATURES[each] for each in self._features)])
        form = rng.choice([each for each in forms if self._is_allowed(number, each)] or [APPEND])
        if form == BULK:
            return Bulk.of(rng, fresh, rng.choice(sorted(BULK_ROWS)), rng.choice([1, 2, 3, 4, 4, None]))
        if "nextval" in form:
            self._sequence_users.add(number)
        table, k, strength = rng.choice(self._tables), rng.choice([1, 1, 1, 2, 2, 3]), rng.choice(STRENGTHS)
        return form.format(table=table, k=k, other=rng.randint(1, 4), fresh=fresh, strength=strength)

    def _is_allowed(self, number, form):
        if form == RESTART:  # The server's nextval keeps no lock.
            return self._sequence_users <= {number}
        if form == "ROLLBACK TO s":
            return self._ledger.has_savepoint(number)
        if number in self._in_block:
            return form != GRANT
        return not form.startswith(("LOCK", "SAVEPOINT"))

    def _step(self, number, statement):
        waiting = dict(self._ours.running)
        theirs = None if self._excuse else self._theirs.step(number, statement)
        ours = self._ours.step(number, statement, theirs or ())
        self._steps.append(step := Step(number, statement, waiting, ours, theirs))
        if not self._excuse and ours != theirs:
            self._excuse = self.excuse(step)
            if not self._excuse:
                raise ScheduleError("difference")
        self._seen.update(f"{kind} wait" for kind in self._ours.kinds_of_waits())
        for each, outcome in ours.items():
            is_cancelled = statement == CANCEL and each == number
            self._record(each, waiting.get(each, statement), outcome, is_cancelled=is_cancelled)

    def _record(self, number, statement, outcome, *, is_cancelled):
        is_idle = self._ours.status(number) == TransactionStatus.IDLE
        if isinstance(statement, Bulk):
            self._seen.add(f"{statement.split()[0]} of {len(statement.tags)} rows")
        if outcome in ("40P01", "55P03") or (is_cancelled and outcome in ("57014", "25P02")):
            self._seen.add(outcome)
        elif isinstance(outcome, str) and re.fullmatch(r"\w{4}\d", outcome) and not outcome.startswith("23"):
            raise ScheduleError(f"unexpected error {outcome}")
        if outcome == "40P01" and self._ledger.has_savepoint(number):
            self._seen.add("deadlock after a savepoint")
        self._ledger.record(number, statement, outcome, is_idle)
        if is_idle:
            self._in_block.discard(number)
            self._sequence_users.discard(number)
            del self._child_writes[number]
            return
        self._in_block.add(number)
        if statement.startswith("UPDATE child") and outcome not in ([], "UPDATE 0"):
            self._child_writes[number] += 1
        if statement.startswith("SELECT tag, marks") and isinstance(outcome, list) and outcome:
            tag, marks = outcome[0]
            self._write_backs[number] = {"table": statement.split()[4], "tag": tag, "marks": marks}

    def _meets_recheck(self, step):
        """Return whether only PostgreSQL has met a lock, by checking an unchanged foreign key."""
        statements = step.waiting | {step.number: step.statement}
        for number, outcome in step.ours.items():
            statement = statements[number]
            if outcome in _WAITS or not (step.theirs.get(number) in _WAITS or "SKIP LOCKED" in statement):
                continue
            if statement.startswith("UPDATE child") and self._child_writes[number]:
                return True
            if " parent" in statement and any(n > 1 for x, n in self._child_writes.items() if x != number):
                return True
        return False

    def excuse(self, step):
        """Return why the servers may differ in a step: the order is unspecified, or the cause is known."""
        victims = [n for n, outcome in (*step.ours.items(), *step.theirs.items()) if outcome == "40P01"]
        if "deadlock after a savepoint" in self._seen or any(map(self._ledger.has_savepoint, victims)):
            return "a deadlock aborts the whole transaction"
        if self._meets_recheck(step):
            return "PostgreSQL locks the parent when a transaction updates a child twice"
        if len(step.waiting) > 1:
            return "order of several waiters"
        is_end = step.statement in ("COMMIT", "ROLLBACK")
        if any(each in SEVERAL_ROWS for each in step.waiting.values()) and (victims or not is_end):
            return "order of a statement's rows"
        outcomes = step.ours.get(step.number), step.theirs.get(step.number)
        is_unique_value = step.statement.startswith("INSERT INTO parent") and "NULL" not in step.statement
        is_unique_value |= step.statement.startswith("COPY parent")
        if outcomes[1] == "23514" and outcomes[0] in _WAITS:
            return "CHECK is evaluated after the wait"
        if is_unique_value and outcomes[0] == "23505" and outcomes[1] in _WAITS:
            return "a duplicate is reported without a wait"
        if step.waiting and step.statement.endswith("NOWAIT") and outcomes == ("LOCK TABLE", "55P03"):
            return "PostgreSQL's NOWAIT never passes the queue"
        return None
