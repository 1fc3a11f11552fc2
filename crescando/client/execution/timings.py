"""Counts and elapsed times that only a client can measure, summed over all stores of the OS process."""

from dataclasses import dataclass


@dataclass(slots=True)
class ExecutorTotals:
    """The successful executions of one executor."""

    count: int = 0
    elapsed_s: float = 0.0

    def add(self, count: int, elapsed_s: float) -> None:
        """Record executions. This needs no lock, since threads do not switch within an addition."""
        self.count += count
        self.elapsed_s += elapsed_s


LOG, INTERPRETER, DUCKDB = ExecutorTotals(), ExecutorTotals(), ExecutorTotals()
