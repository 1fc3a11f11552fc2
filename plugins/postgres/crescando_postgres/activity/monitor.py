"""The server's readiness, metrics and dashboard figures.

They are served without authentication, so they contain no statements and no error messages of a source.
"""

from collections import Counter
from collections.abc import Callable, Iterator
from time import monotonic
from typing import Any, get_args

import crescando
from crescando.cluster.service_monitor import Family, Figure, Service, ServiceMonitor
from crescando_postgres.activity.backends import ACTIVE, STATES, Census
from crescando_postgres.follow.progress.freshness import all_statuses
from crescando_postgres.follow.progress.gate import is_copying
from crescando_postgres.follow.status import State

STALL_S = 10.0

_PER_DATABASE = {
    "session": ("sessions_total", "Sessions opened."),
    "statement": ("statements_total", "Query strings and portals executed."),
    "active_s": ("statement_seconds_total", "Elapsed time of statements."),
    "slow": ("slow_statements_total", "Statements logged as slow."),
    "error": ("errors_total", "Statements that failed."),
    "commit": ("commits_total", "Transactions committed."),
    "rollback": ("rollbacks_total", "Transactions rolled back."),
    "deadlock": ("deadlocks_total", "Deadlocks detected."),
}
_PER_FOLLOWER = {
    "lag_s": ("lag_seconds", "Time for which the copy may have been behind its source."),
    "lag_bytes": ("lag_bytes", "Source log that is not yet applied."),
    "copied_rows": ("copied_rows_total", "Rows copied from snapshots."),
    "transactions": ("transactions_total", "Source transactions applied."),
}


class Monitor(ServiceMonitor):
    """Monitors one server, whose event loop keeps `heartbeat_s` current while it accepts connections."""

    def __init__(
        self, store: crescando.Store[Any], census: Callable[[], Census], max_connections: int
    ) -> None:
        super().__init__(store, self._stall, self._readiness, lambda: list(self._families()), self._service)
        self._census, self._max_connections = census, max_connections
        self.heartbeat_s = 0.0
        self._previous: tuple[float, float, float] | None = None

    def _stall(self) -> str:
        return "the server is not responding" if 0 < self.heartbeat_s < monotonic() - STALL_S else ""

    def _readiness(self) -> str:
        if not self.heartbeat_s:
            return "the server is not accepting connections"
        return self.outage() or ("the first copy is not complete" if is_copying(self._store) else "")

    def _families(self) -> Iterator[Family]:
        census = self._census()
        states, n_waiting, totals = Counter(census.states), census.n_waiting, census.totals
        for name, description, value in (
            ("ready", "Whether /readyz succeeds.", not self._readiness()),
            ("max_connections", "Limit of the sessions.", self._max_connections),
            ("lock_waiters", "Sessions that wait for a lock.", n_waiting),
        ):
            yield Family(f"postgres_{name}", description, (), {(): value})
        yield Family("postgres_connections", "Open sessions.", ("state",), {(x,): states[x] for x in STATES})
        for key, (name, description) in _PER_DATABASE.items():
            yield Family(
                f"postgres_{name}",
                description,
                ("database",),
                {(x,): y.get(key, 0) for x, y in totals.items()},
            )
        # Of two followers of one publication, the active one comes last and replaces the other.
        followers = sorted(all_statuses(self._store), key=lambda each: each.state != "standby")
        yield Family(
            "follower_state",
            "Whether the follower is in this state.",
            ("publication", "state"),
            {(x.publication, state): x.state == state for x in followers for state in get_args(State)},
        )
        yield Family(
            "follower_tables_behind",
            "The tables that a problem keeps behind the others.",
            ("publication",),
            {(x.publication,): len(x.table_problems) for x in followers},
        )
        for key, (name, description) in _PER_FOLLOWER.items():
            yield Family(
                f"follower_{name}",
                description,
                ("publication",),
                {(x.publication,): known for x in followers if (known := getattr(x, key)) is not None},
            )

    def _service(self) -> Service:
        census = self._census()
        states, n_waiting, totals = Counter(census.states), census.n_waiting, census.totals.values()
        n_statements, active_s, n_errors, n_slow = (
            sum(each.get(key, 0) for each in totals) for key in ("statement", "active_s", "error", "slow")
        )
        then, self._previous = self._previous, (monotonic(), n_statements, active_s)
        rate = mean_us = None
        if then and (n := n_statements - then[1]) >= 0 and active_s >= then[2]:  # DROP DATABASE lowers them.
            rate, mean_us = n / (monotonic() - then[0]), 1e6 * (active_s - then[2]) / n if n else None
        figures = [
            Figure("Connections", states.total(), "count", f"of {self._max_connections:,}"),
            Figure("Active statements", states[ACTIVE], "count", f"{n_waiting:,} waiting for locks"),
            Figure("Statements", rate, "rate", f"{n_errors:,} failed in total"),
            Figure("Statement time", mean_us, "duration", f"mean; {n_slow:,} logged as slow"),
        ]
        warnings = [f"The server is not ready: {problem}"] if (problem := self._readiness()) else []
        for each in all_statuses(self._store):
            name, applied = each.publication, f"{each.transactions:,} transactions applied"
            figures.append(Figure(f"Lag of {name}", each.lag_s and 1e6 * each.lag_s, "duration", each.state))
            figures.append(Figure(f"Backlog of {name}", each.lag_bytes, "bytes", applied))
            if each.problem:
                state = "has a problem" if each.state == "following" else f"is {each.state}"
                warnings.append(f"The follower of {name} {state}; see the log or crescando_followers")
        return Service(figures, warnings)
