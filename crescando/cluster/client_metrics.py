"""Present the `timings` of this process's clients as Prometheus metrics and dashboard figures."""

from dataclasses import replace

from crescando.client.execution import timings
from crescando.cluster.dashboard.view import Figure, Service
from crescando.cluster.nodes.monitor.metrics import Family
from crescando.common.clock import monotonic

_EXECUTORS = (
    (timings.LOG, "Log", "read", "reads", "sent to storage"),
    (timings.INTERPRETER, "Interpreter", "query", "queries", "finished by the interpreter"),
    (timings.DUCKDB, "DuckDB", "query", "queries", "finished by DuckDB"),
)


def client_families() -> list[Family]:
    """Return the count and the elapsed time of each executor."""
    return [
        Family(f"{executor.lower()}_{name}_total", f"{measure} of {plural} {caption}.", (), {(): value})
        for totals, executor, singular, plural, caption in _EXECUTORS
        for name, measure, value in (
            (plural, "Number", totals.count),
            (f"{singular}_seconds", "Elapsed time", totals.elapsed_s),
        )
    ]


class ClientFigures:
    """Samples the executors for one dashboard."""

    def __init__(self) -> None:
        self._previous: dict[str, tuple[float, timings.ExecutorTotals]] = {}

    def added_to(self, service: Service) -> Service:
        """Return a service with each executor's rate and mean time since the previous call."""
        figures: list[Figure] = []
        for totals, executor, singular, plural, caption in _EXECUTORS:
            now_s, now = monotonic(), replace(totals)
            then_s, then = self._previous.get(executor, (now_s, now))
            self._previous[executor] = now_s, now
            count = now.count - then.count
            rate = count / (now_s - then_s) if now_s > then_s else None
            mean_us = (now.elapsed_s - then.elapsed_s) * 1e6 / count if count else None
            figures.append(Figure(f"{executor} {plural}", rate, "rate", caption))
            figures.append(Figure(f"{executor} latency", mean_us, "duration", f"mean per {singular}"))
        return service._replace(figures=[*figures, *service.figures])
