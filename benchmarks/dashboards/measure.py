"""The runs of the benchmark on one workload."""

from collections.abc import Callable, Iterator, Sequence
from contextlib import AbstractContextManager, contextmanager, nullcontext
from dataclasses import dataclass, field
from functools import partial
from itertools import chain, count, islice
from typing import Any, NamedTuple

import duckdb
import psycopg

from benchmarks.dashboards import answers, calls, counting, duck
from benchmarks.dashboards.clients import Run, duckdb_client, run, server_client
from benchmarks.dashboards.processes import cpu_seconds, memory, reset_peak, sampling_kernels, sampling_lock
from benchmarks.dashboards.shop import copy_tables
from benchmarks.dashboards.workload import Statement, Workload, for_peers
from benchmarks.dashboards.writes import writing
from benchmarks.follow.systems import TIMEOUT_S, Served, Source, restarted, running_source, serving
from benchmarks.mixes import whole_decks
from benchmarks.report import progress

ALONE_TIMEOUT_S, LOADED_TIMEOUT_S = 5, 30
"""The time after which a statement is cancelled and counts as failed, with few clients and with many."""

_FEW_CLIENTS = 4
_REPLAYED_SAMPLES = 5
"""The peers repeat this many times `Workload.sample_decks` of a run: each template with each period."""

Figures = dict[str, Any]


class _SourceSetting(NamedTuple):
    """A way to run statements on the source, whose tables are in memory."""

    n_connections: int
    n_parallel_workers: int

    @property
    def options(self) -> str:
        return f"-c random_page_cost=1.1 -c max_parallel_workers_per_gather={self.n_parallel_workers}"


_SOURCE_SETTINGS = [_SourceSetting(*each) for each in ((1, 0), (1, 2), (2, 0), (4, 0), (4, 2), (8, 0))]


def _on_server(url: str, statements: Any, n_clients: int, settings: str = "") -> Run:
    timeout_s = ALONE_TIMEOUT_S if n_clients <= _FEW_CLIENTS else LOADED_TIMEOUT_S
    return run(partial(server_client, url, timeout_s, settings), statements, n_clients)


@dataclass
class Systems:
    """The source, its follower and DuckDB, with the same rows until the first run with writes."""

    workload: Workload
    source: Source
    follower: Served
    duckdb: Any
    sorts_by_code_point: bool = True
    duckdb_connections: int = 2
    source_rates: dict[_SourceSetting, float] = field(default_factory=dict)
    seeds: Iterator[int] = field(default_factory=count)

    def _in_duckdb(self, statements: Sequence[Statement], n_clients: int) -> Run:
        spelled = list(map(self.workload.for_duckdb, statements))
        return run(partial(duckdb_client, self.duckdb), spelled, n_clients)

    def _on_source(self, statements: Sequence[Statement], setting: _SourceSetting) -> Run:
        return _on_server(self.source.url, map(for_peers, statements), setting.n_connections, setting.options)

    def _decks(self) -> Iterator[list[Statement]]:
        return self.workload.decks(next(self.seeds))

    def _writing(self) -> AbstractContextManager[dict[str, float]]:
        return writing(self.workload.tables, self.source, self.follower)

    def check(self) -> Figures:
        """Run a sample on all systems and compare the answers. This warms them, and rates the peers."""
        progress("comparing the answers")
        sample = list(chain.from_iterable(islice(self._decks(), self.workload.sample_decks)))
        idle = memory(self.follower.pid)
        expected = [_on_server(self.source.url, map(for_peers, sample), 1)]
        if self.workload.replays_on_source:
            expected += [self._on_source(sample, each) for each in _SOURCE_SETTINGS]
            self.source_rates = {a: b.rate for a, b in zip(_SOURCE_SETTINGS, expected[1:], strict=True)}
            self._in_duckdb(sample, 2)  # Otherwise, the run with one connection would warm it.
        else:
            expected.append(_on_server(self.source.url, map(for_peers, sample), _FEW_CLIENTS))
        peer = {n: self._in_duckdb(sample, n) for n in (1, 2, 4, 8)}
        self.duckdb_connections = max(peer, key=lambda n: peer[n].rate)
        if self.sorts_by_code_point:  # As DuckDB does.
            answers.compare("DuckDB", peer[1], expected[0])
        found = _on_server(self.follower.url, sample, 8)
        return {
            "compared": answers.compare("crescando", found, expected[0]),
            "statements": len(sample),
            "errors": {
                x.statement.name: str(x.result).partition("\n")[0] for x in found.executions if x.has_failed
            },
            "source": max(expected, key=lambda each: each.rate).figures(),
            "duckdb_connections": self.duckdb_connections,
            "idle_mb": idle["resident_mb"],
        }

    def measure(self, n_clients: int, seconds: float, *, has_writes: bool, n_decks: int = 1) -> Figures:
        """Run new statements on the follower, and then the same ones on the peers without writes."""
        deck_size = len(self.workload.deck)
        stream = whole_decks(self._decks(), seconds, max(n_clients, n_decks * deck_size))
        reset_peak(self.follower.pid)
        with self._writing() if has_writes else nullcontext({}) as lag:
            before_s = cpu_seconds(self.follower.pid)
            ours = _on_server(self.follower.url, stream, n_clients)
            cores = (cpu_seconds(self.follower.pid) - before_s) / ours.seconds
        n_replayed = _REPLAYED_SAMPLES * self.workload.sample_decks * deck_size
        replayed = [each.statement for each in ours.executions[:n_replayed]]
        theirs = self._in_duckdb(replayed, min(n_clients, self.duckdb_connections))
        figures = {
            "clients": n_clients,
            **ours.figures(),
            **lag,
            **memory(self.follower.pid),
            "cores": cores,
            "duckdb": theirs.rate,
        }
        if allowed := [each for each in self.source_rates if each.n_connections <= n_clients]:
            best = max(allowed, key=self.source_rates.__getitem__)
            figures["source"] = self._on_source(replayed, best).rate
        progress(", ".join(f"{name} {value:.3g}" for name, value in figures.items()))
        figures["names"] = list(dict.fromkeys(self.workload.deck))
        figures["executions"] = [
            {
                "name": a.statement.name,
                "days": a.statement.days,
                "seconds": a.seconds,
                "duckdb_s": b.seconds,
                "has_failed": a.has_failed,
            }
            for a, b in zip(ours.executions, theirs.executions, strict=False)
        ]
        return figures

    def lock_share(self, n_clients: int, seconds: float) -> float:
        """Return the share of the follower's CPU time that holds the interpreter lock, under writes."""
        return self._sampled(sampling_lock, n_clients, seconds)["lock_share"]

    def kernel_share(self, n_clients: int, seconds: float) -> float:
        """Return the share of the follower's CPU time that is spent in compiled kernels, under writes."""
        return self._sampled(sampling_kernels, n_clients, seconds)["kernel_share"]

    def _sampled(
        self,
        sampling: Callable[[int], AbstractContextManager[dict[str, float]]],
        n_clients: int,
        seconds: float,
    ) -> dict[str, float]:
        stream = whole_decks(self._decks(), seconds, n_clients)
        with self._writing(), sampling(self.follower.pid) as figures:
            _on_server(self.follower.url, stream, n_clients)
        return figures

    def count_calls(self) -> dict[str, int]:
        """Return the interpreter's calls by statement. This ends the follower, so it must be the last run."""
        progress("counting the calls")
        with restarted(self.follower, self.source, counting.__name__) as self.follower:
            self.follower.catch_up(self.source)
            self.wait_for_kernels()
            return calls.count_calls(self.workload, next(self.seeds), self.source, self.follower)

    def check_writes(self) -> None:
        """Raise an error unless the follower has applied the source's writes."""
        for query in self.workload.checksums:
            self.follower.verify(self.source, query)

    def wait_for_kernels(self) -> None:
        """Wait until the follower scans with the compiled kernels."""

        def are_loaded() -> bool:
            plan = self.follower.link.execute(f"EXPLAIN {self.workload.scan}").fetchall()
            return "numba kernels" in str(plan)

        self.follower.group.wait_until(are_loaded, "compiled kernels in the follower", TIMEOUT_S)


@contextmanager
def loaded(
    workload: Workload,
    n_storages: int = 1,
    locale: str = "C",
    *,
    options: Sequence[str] = (),
    reuse: bool = False,
) -> Iterator[Systems]:
    """Start the three systems with the workload's rows. `options` and `reuse` apply to the follower."""
    progress(f"loading {sum(workload.tables.sizes.values()):,} rows")
    with duckdb.connect() as link, running_source(locale) as source:
        workload.tables.generate(link)
        copy_tables(link, source.link, workload.columns)
        with serving(source, n_storages, options=options, reuse=reuse) as follower:
            duck.prepare(link)
            for index in workload.indexes:
                source.link.execute(f"CREATE INDEX ON {index}")
            source.link.execute("VACUUM ANALYZE")
            follower.catch_up(source)
            try:
                yield Systems(workload, source, follower, link, sorts_by_code_point=locale == "C")
            except psycopg.OperationalError as error:
                error.add_note(follower.group.log("server").read_text())
                raise
