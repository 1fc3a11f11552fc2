"""Runs the statements on a follower and its source, alone and as a mix, and compares the answers."""

from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, count, islice
from statistics import mean

import psycopg

from benchmarks.apps.carrier import Carrier
from benchmarks.apps.load import decks
from benchmarks.dashboards import answers
from benchmarks.dashboards.clients import Execution, Run, run, server_client
from benchmarks.dashboards.workload import Statement
from benchmarks.dashboards.writes import writing
from benchmarks.follow.systems import TIMEOUT_S, Served, Source, running_source, serving
from benchmarks.mixes import whole_decks
from benchmarks.report import progress

STATEMENT_TIMEOUT_S = 30

_REPLAYED_DECKS = 12
"""The source repeats at most this many decks of a mix, once for each of its settings."""

_SOURCE_CONNECTIONS = 1, 2, 4, 8
_SOURCE_WORKERS = 0, 2
"""The values of ``max_parallel_workers_per_gather`` that the source is tried with."""

Templates = Mapping[str, str]


@dataclass(frozen=True)
class Alone:
    """The mean latencies of a statement with one client. A cancelled execution counts with its time."""

    name: str
    source_s: float
    follower_s: float | None
    """None if the follower refused the statement."""
    refusal: str = ""
    n_cancelled: int = 0

    @property
    def is_cliff(self) -> bool:
        """Whether the follower takes over three times the source's time plus 50 ms."""
        return self.follower_s is not None and self.follower_s > 3 * self.source_s + 0.05


@dataclass(frozen=True)
class Mixed:
    """A run of the mix. Rates are per second."""

    n_clients: int
    follower_rate: float
    source_rate: float
    p95_s: float
    n_failed: int
    write_rate: float
    lag_p99_s: float


def _is_refused(execution: Execution) -> bool:
    return execution.has_failed and not isinstance(execution.result, psycopg.errors.QueryCanceled)


@dataclass
class Systems:
    """The carrier's database, and its follower."""

    carrier: Carrier
    source: Source
    follower: Served
    seeds: Iterator[int] = field(default_factory=count)

    def _decks(self, templates: Templates) -> Iterator[list[Statement]]:
        return decks(self.carrier, templates, next(self.seeds))

    def _on_follower(self, statements: Iterable[Statement], n_clients: int = 1) -> Run:
        return run(partial(server_client, self.follower.url, STATEMENT_TIMEOUT_S), statements, n_clients)

    def _on_source(self, statements: Iterable[Statement], n_clients: int = 1, n_workers: int = 0) -> Run:
        options = f"-c random_page_cost=1.1 -c max_parallel_workers_per_gather={n_workers}"
        connect = partial(server_client, self.source.url, STATEMENT_TIMEOUT_S, options)
        found = run(connect, statements, n_clients)
        for execution in found.executions:
            if execution.has_failed:
                raise AssertionError(f"the source fails on {execution.statement.sql}: {execution.result}")
        return found

    def alone(self, templates: Templates, n_decks: int) -> list[Alone]:
        """Time each statement `n_decks` times after one untimed execution, and compare all answers."""
        progress("running each statement alone")
        statements = list(chain.from_iterable(islice(self._decks(templates), 1 + n_decks)))
        ours = self._on_follower(statements)
        theirs = [self._on_source(statements, n_workers=n) for n in _SOURCE_WORKERS]
        answers.compare("crescando", ours, theirs[0])

        def executions(found: Run, name: str) -> list[Execution]:
            return [each for each in found.executions if each.statement.name == name]

        def latency(found: Run, name: str) -> float:
            return mean(each.seconds for each in executions(found, name)[1:])

        results = []
        for name in templates:
            source_s = min(latency(found, name) for found in theirs)
            if refused := next(filter(_is_refused, executions(ours, name)), None):
                message = str(refused.result).partition("\n")[0]
                results.append(Alone(name, source_s, None, f"{refused.result.sqlstate}: {message}"))
            else:
                n_cancelled = sum(each.has_failed for each in executions(ours, name))
                results.append(Alone(name, source_s, latency(ours, name), n_cancelled=n_cancelled))
        return results

    def mixed(self, templates: Templates, n_clients: int, seconds: float, n_decks: int) -> Mixed:
        """Run shuffled decks on the follower beside writes, and then the same ones on the quiet source."""
        progress(f"running the mix with {n_clients} clients")
        stream = whole_decks(self._decks(templates), seconds, max(n_clients, n_decks * len(templates)))
        with writing(self.carrier, self.source, self.follower) as writes:
            ours = self._on_follower(stream, n_clients)
        # The writes leave dead rows and stale statistics, which would slow the source.
        self.source.link.execute("VACUUM ANALYZE")
        statements = [each.statement for each in ours.executions[: _REPLAYED_DECKS * len(templates)]]
        source_rate = max(
            self._on_source(statements, n_connections, n_workers).rate
            for n_connections in _SOURCE_CONNECTIONS
            if n_connections <= n_clients
            for n_workers in _SOURCE_WORKERS
        )
        return Mixed(
            n_clients=n_clients,
            follower_rate=ours.rate,
            source_rate=source_rate,
            p95_s=ours.figures()["p95_s"],
            n_failed=sum(each.has_failed for each in ours.executions),
            write_rate=writes["writes"],
            lag_p99_s=writes["lag_p99_s"],
        )

    def check(self, templates: Templates) -> int:
        """Compare one deck's answers once all writes have arrived, and return how many were compared."""
        self.follower.catch_up(self.source)
        deck = next(self._decks(templates))
        return answers.compare("crescando", self._on_follower(deck), self._on_source(deck))

    def wait_for_kernels(self) -> None:
        """Wait until the follower scans with the compiled kernels."""

        def are_loaded() -> bool:
            plan = self.follower.link.execute("EXPLAIN SELECT count(*) FROM parcels WHERE grams > 100")
            return "numba kernels" in str(plan.fetchall())

        self.follower.group.wait_until(are_loaded, "compiled kernels in the follower", TIMEOUT_S)


def _wait_for_views(source: Source, follower: Served) -> None:
    """The source's views arrive shortly after its tables."""
    query = "SELECT viewname FROM pg_views WHERE schemaname = 'public'"
    expected = set(source.link.execute(query))
    follower.group.wait_until(
        lambda: expected <= set(follower.link.execute(query)), "views in the follower", TIMEOUT_S
    )


@contextmanager
def loaded(carrier: Carrier, n_storages: int = 1) -> Iterator[Systems]:
    """Start a source with the carrier's rows, and wait until a follower has copied them."""
    progress(f"loading {carrier.sizes['shipments']:,} shipments")
    with running_source() as source:
        carrier.generate(source.link)
        with serving(source, n_storages) as follower:
            follower.catch_up(source)
            _wait_for_views(source, follower)
            yield Systems(carrier, source, follower)
