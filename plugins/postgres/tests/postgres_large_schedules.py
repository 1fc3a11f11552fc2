"""Schedules of large statements, which run step by step on the server and on PostgreSQL.

No threshold is lowered. In each step, both must complete the same statements with the same results, and in
the end they must have the same rows. After a difference that the manual lists, the server only has to end its
transactions without a hang or an unexpected error, and with valid keys.
"""

import re
import time
import zlib
from collections import Counter
from dataclasses import dataclass, field

from postgres_large_excuses import excuse
from postgres_large_statements import DDL_FORMS, REFERENCES, Statement, Workload
from postgres_schedules import ScheduleError
from psycopg.pq import TransactionStatus

N_STATEMENTS = 6

HANG_S = 120.0
"""How long a statement can neither complete nor wait for a lock."""

RELEASE_S = 2.0
"""How long the server must keep waiting for a lock before that counts as a difference."""

EXPECTED_ERRORS = ("23505", "23503", "40001", "40P01", "55P03", "55006", "25P02", "21000")
_BLAMES_DDL = re.compile("schema change|altered")
DIGEST = "SELECT count(*), sum(id), sum(n), sum((id % 1009 + 1) * ((n + coalesce({}, 7)) % 1013)) FROM {}"
DIGESTS = {"item": DIGEST.format("code", "item"), "child": DIGEST.format("parent", "child")}
ORPHANS = "SELECT count(*) FROM child WHERE parent IS NOT NULL AND parent NOT IN (SELECT id FROM item)"


@dataclass(eq=False)
class Transaction:
    """A transaction block or a single statement, with the numbers of the steps that began and ended it."""

    session: int
    first_step: int
    is_strict: bool
    statements: list = field(default_factory=list)
    errors: list = field(default_factory=list)
    last_step: int | None = None
    has_committed: bool = False


@dataclass(eq=False)
class Run:
    """One statement's execution."""

    statement: Statement
    transaction: Transaction
    first_step: int


@dataclass
class Step:
    """The statements that ran during a step, by session, and the outcomes of those that completed."""

    number: int
    session: int
    runs: dict
    ours: dict
    theirs: dict | None
    messages: list

    def __str__(self):
        statement = self.runs[self.session].statement
        return f"{self.session}: {statement} -> {self.ours}; PostgreSQL {self.theirs} {self.messages or ''}"


def settle(sessions, expected=()):
    """Return the outcomes of the statements that complete, once all others wait for locks."""
    done = {}
    start_s = busy_s = time.monotonic()
    while sessions.running:
        done |= sessions.completed(0.02)
        now_s = time.monotonic()
        if now_s - start_s > HANG_S:
            raise ScheduleError(f"hang: {sessions.running}")
        if not sessions.running or not sessions.all_wait():
            busy_s = now_s
        elif now_s - busy_s > (RELEASE_S if any(each in sessions.running for each in expected) else 0.05):
            break
    return {number: _digest(outcome) for number, outcome in done.items()}


def _digest(outcome):
    if isinstance(outcome, list) and len(outcome) > 1:
        return f"{len(outcome)} rows, checksum {zlib.crc32(repr(sorted(outcome)).encode()):x}"
    return outcome


def is_error(outcome):
    return isinstance(outcome, str) and bool(re.fullmatch(r"(\d\d|XX)\w{3}", outcome))


class LargeSchedule:
    """The schedule of one seed. `run` returns what it has covered, or raises `ScheduleError`."""

    def __init__(self, ours, theirs, seed):
        self._ours, self._theirs, self._seed = ours, theirs, seed
        self.workload = Workload(seed)
        self.steps, self.transactions = [], []
        self._open, self._runs, self._excuse = {}, {}, None

    def run(self):
        try:
            for statement in self.workload.setup():
                self._ours.admin.execute(statement)
                self._theirs.admin.execute(statement)
            self._theirs.admin.execute(f"ANALYZE {', '.join(self.workload.tables)}")
            self._play()
            self._finish()
            self._check_rows()
        except ScheduleError as error:
            workload = self.workload
            heading = f"seed {self._seed}: {error} ({workload.shape}, threshold {workload.threshold})"
            raise ScheduleError("\n".join([heading, *map(str, self.steps)])) from None
        finally:
            self._theirs.abort()
            self._ours.abort()
        has_waited = any(len(step.ours) < len(step.runs) for step in self.steps)
        covered = [self._excuse or "equal throughout", f"threshold {self.workload.threshold}"]
        return Counter(covered + ["with a wait"] * has_waited)

    def _play(self):
        workload, rng = self.workload, self.workload.rng
        remaining, previous = N_STATEMENTS, None
        while remaining and not self._excuse:
            idle = self._idle(range(workload.n_sessions))
            session = previous = rng.choice(idle + [each for each in idle if each != previous])
            status = self._ours.status(session)
            has_savepoint = session in self._open and "SAVEPOINT s" in self._open[session].statements
            if status == TransactionStatus.INERROR:
                self._control(session, "ROLLBACK TO s" if has_savepoint else "ROLLBACK")
                continue
            if status == TransactionStatus.INTRANS and rng.random() < (0.5 if self._ours.running else 0.15):
                self._control(session, rng.choice(["COMMIT", "COMMIT", "COMMIT", "ROLLBACK"]))
                continue
            if has_savepoint and rng.random() < 0.4:
                self._control(session, "ROLLBACK TO s")
                continue
            if status == TransactionStatus.IDLE and rng.random() < 0.75:
                self._control(session, f"BEGIN ISOLATION LEVEL {rng.choice(workload.levels)}")
            if session in self._open and workload.has_savepoints and rng.random() < 0.5:
                self._control(session, "SAVEPOINT s")
            self.step(session, self._next_statement(session))
            remaining -= 1

    def _next_statement(self, session):
        """Return a statement that avoids the rows of the waiting ones, whose locks are known to differ."""
        for _ in range(4):
            statement = self.workload.statement(session, in_transaction=session in self._open)
            if not any(statement.overlaps(each.statement) for each in self._runs.values()):
                break
        return statement

    def _idle(self, sessions):
        if not (idle := [each for each in sessions if each not in self._ours.running]):
            raise ScheduleError(f"hang: {self._ours.running}")
        return idle

    def _finish(self):
        while self._open:
            self._control(self.workload.rng.choice(self._idle(sorted(self._open))), "COMMIT")

    def _control(self, session, sql):
        self.step(session, Statement.of(sql))

    def step(self, session, statement):
        number = len(self.steps)
        if session not in self._open:
            is_strict = statement.endswith(("REPEATABLE READ", "SERIALIZABLE"))
            self._open[session] = Transaction(session, number, is_strict)
            self.transactions.append(self._open[session])
        self._open[session].statements.append(statement)
        self._runs[session] = Run(statement, self._open[session], number)
        theirs = None
        if not self._excuse:
            # Which serializable transactions PostgreSQL aborts depends on its plans. At the next level, it
            # aborts only those that the server has to abort too.
            weaker = statement.replace("SERIALIZABLE", "REPEATABLE READ")
            self._theirs.start(session, statement if weaker == statement else weaker)
            theirs = settle(self._theirs)
        self._ours.start(session, statement)
        # Without PostgreSQL's outcomes, any wait may be about to end.
        ours = settle(
            self._ours, list(self._runs) if theirs is None and len(self._open) == 1 else theirs or ()
        )
        failed = [each for each, outcome in ours.items() if is_error(outcome)]
        messages = [self._ours.connections[each].pgconn.error_message.decode()[:200] for each in failed]
        self.steps.append(step := Step(number, session, dict(self._runs), ours, theirs, messages))
        if unexpected := [ours[each] for each in failed if ours[each] not in EXPECTED_ERRORS]:
            raise ScheduleError(f"unexpected error {unexpected[0]}")
        if any(_BLAMES_DDL.search(each) for each in messages) and not set(DDL_FORMS) & set(
            self.workload.forms
        ):
            raise ScheduleError("blames a schema change")
        for each, outcome in ours.items():
            self._complete(each, outcome)
        if theirs is not None and ours != theirs:
            self._excuse = excuse(step, self.transactions)
            if not self._excuse:
                raise ScheduleError("difference")

    def _complete(self, session, outcome):
        del self._runs[session]
        if is_error(outcome):
            self._open[session].errors.append(outcome)
        if self._ours.status(session) == TransactionStatus.IDLE:
            transaction = self._open.pop(session)
            transaction.last_step = len(self.steps) - 1
            transaction.has_committed = outcome != "ROLLBACK" and not is_error(outcome)

    def _check_rows(self):
        if self._excuse:
            self._check_keys()
            return
        for table in self.workload.tables:
            ours, theirs = (
                each.admin.execute(DIGESTS[table]).fetchone() for each in (self._ours, self._theirs)
            )
            if ours != theirs:
                raise ScheduleError(f"different rows in {table}: {ours}; PostgreSQL {theirs}")

    def _check_keys(self):
        shape = self.workload.shape
        queries = [] if shape == "keyless" else ["SELECT count(*) - count(DISTINCT id) FROM item"]
        if shape == "unique":
            queries.append("SELECT count(*) - count(DISTINCT code) FROM item")
        if shape in REFERENCES:
            queries.append(ORPHANS)
        for query in queries:
            if self._ours.admin.execute(query).fetchone() != (0,):
                raise ScheduleError(f"invalid keys: {query}")
