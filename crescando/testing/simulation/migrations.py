"""One seed of transactions that mix DDL and writes (`checks.migrations`), under faults and moves.

Each application checks its tables before each attempt, and so also after every failure.
"""

import time
from collections import Counter
from collections.abc import Sequence
from functools import partial
from importlib import import_module
from typing import Any

from crescando.cluster.session.interactive import SerializableTransaction
from crescando.cluster.session.store import Session
from crescando.errors import OperationError, SpecError, StatementError
from crescando.testing.checks import migrations
from crescando.testing.checks.checkers import Violations
from crescando.testing.harness import blocking
from crescando.testing.harness.faults import Fault
from crescando.testing.harness.verdict import Verdict
from crescando.testing.simulation.applications import PAUSE_S, TIMEOUT_S
from crescando.testing.simulation.session_runs import APPLICATIONS, CRASHES, SPAN_S, SessionRun
from crescando.testing.simulation.sessions import SimulatedBackend

MIGRATION_SITUATIONS = ("migrations", "rollbacks", "failed_migrations", "audits", "moves")

_BLOCKING = ("query.executor", "query.postgres.executor", "client.transactions.drafts.draft")
"""`client_clock` covers only imported modules."""


def run_migration_seed(seed: int, *, faults: Sequence[Fault] | None = None) -> Verdict:
    """Run one seed, under its own fault schedule or the given one."""
    return _MigrationRun(seed).verdict(faults)


class _MigrationRun(SessionRun):
    def __init__(self, seed: int) -> None:
        super().__init__(seed)
        self._acknowledged, self._submitted = Counter[str](), Counter[str]()
        self._violations: Violations = []
        self._is_ending = False
        self._aimed: list[Fault] = []
        self._commit_s = SPAN_S
        for name in _BLOCKING:
            import_module(f"crescando.{name}")

    def _launch(self, name: str) -> None:
        connection = self._running[name] = SimulatedBackend(self.world, name)

        async def run() -> None:
            await connection.loop.run_blocking(partial(self._migrate, connection))

        connection.loop.spawn(run())

    def _migrate(self, connection: SimulatedBackend) -> None:
        """Migrate until a migration that began after the faults has been checked."""
        session, is_last = connection.session(lambda _: None, TIMEOUT_S), False
        while not self._violations:
            # The commit of an earlier attempt or process may still arrive, and fail any statement.
            try:
                session.sql(migrations.HISTORY)
                n = self._audit(session, connection.name)
                if is_last:
                    return
                is_ending = self._is_ending
                is_last = self._attempt(session, connection, n + 1) and is_ending
            except OperationError, SpecError, StatementError:
                self.world.count("failed_migrations")
                blocking.sleep(time.sleep, PAUSE_S)

    def _audit(self, session: Session, app: str) -> int:
        def query(sql: str) -> Any:
            return session.sql(sql).rows()

        n = migrations.version(app, query)
        tables = migrations.observed(app, session.schemas_nowait().result().values(), query)
        if migrations.version(app, query) != n:
            return self._audit(session, app)
        self._violations += migrations.broken_migration(
            app, n, tables, self._acknowledged[app], self._submitted[app]
        )
        self._acknowledged[app] = n
        self.world.count("audits")
        return n

    def _attempt(self, session: Session, connection: SimulatedBackend, n: int) -> bool:
        transaction = session.begin()
        try:
            return self._migrate_in(transaction, connection, n)
        finally:
            transaction.rollback()

    def _migrate_in(self, transaction: SerializableTransaction, connection: SimulatedBackend, n: int) -> bool:
        for statement in migrations.migration(connection.name, n)[1:-1]:
            transaction.sql(statement)
        if connection.rng.random() < 0.15:
            self.world.count("rollbacks")
            return False
        self._submitted[connection.name] = n
        if self._aimed and not self._is_ending:
            self.world.later(
                connection.rng.uniform(0, self._commit_s), partial(self._inject, self._aimed.pop())
            )
        start_s = self.world.time.now_s()
        transaction.commit()
        self._commit_s = min(self._commit_s, self.world.time.now_s() - start_s)
        self._acknowledged[connection.name] = n
        self.world.count("migrations")
        return True

    def _inject(self, fault: Fault) -> None:
        if not self._is_ending:
            self.world.inject(fault)

    def execute(self, faults: Sequence[Fault]) -> Violations:
        for name in APPLICATIONS:
            self._launch(name)
        violations = self._wait(
            lambda: bool(self._acknowledged.total() or self._violations), "nothing has committed"
        )
        # A commit is a small part of a migration, so half of the crashes wait for one.
        self._aimed = [each for each in faults if each.kind in CRASHES][::2]
        self._endure([each for each in faults if each not in self._aimed])
        self._is_ending = True
        violations += self._wait(self._is_finished, "a migration or a ring change is still pending")
        if self._wait(lambda: not migrations.leftovers(self.world.newest().catalog), ""):
            violations += migrations.leftovers(self.world.newest().catalog)
        self._end()
        return [*self.world.failures, *self._violations, *violations]
