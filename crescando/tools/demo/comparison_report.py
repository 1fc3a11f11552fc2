"""The result of the comparison with SQLite, and its printed form."""

import os
import shlex
import sys
from dataclasses import dataclass

from crescando.compute.warming import VARIABLE
from crescando.tools.demo.flights import N_FLIGHTS
from crescando.tools.demo.queries import Query


@dataclass(frozen=True, slots=True)
class Measurement:
    """The result of one system with a number of clients, each of which waits for one query at a time."""

    system: str
    indexes: int
    clients: int
    queries: int
    queries_s: float
    p50_ms: float


@dataclass(frozen=True, slots=True)
class Comparison:
    """The results of the comparison.

    Attributes
    ----------
    measurements : tuple of Measurement
        The concurrent run on crescando comes first.
    kernels : str
        ``numba``, ``numpy``, or ``mixed`` if the compiled kernels became ready during the run.
    was_compiling : bool
        Whether the kernels were still being compiled when the run began.
    example : Query
        The first query.
    statements : int
        The distinct SQL strings that crescando ran.
    checked : int
        The results of crescando that were compared with SQLite's.
    differences : tuple of str
        A message for each of them that differs.
    """

    rows: int
    measurements: tuple[Measurement, ...]
    kernels: str
    was_compiling: bool
    example: Query
    statements: int
    checked: int
    differences: tuple[str, ...]

    def failures(self) -> tuple[str, ...]:
        """Return a message for each failed check; none if the run passed."""
        if self.differences:
            return (f"{len(self.differences)} answers to ad hoc queries differ from SQLite's",)
        return () if self.checked else ("no ad hoc query was compared",)


def print_comparison_heading() -> None:
    """Explain the comparison before it starts."""
    from rich.console import Console

    console = Console(highlight=False)
    console.print("Ad hoc queries: how fast is SQL that no index was planned for?", style="bold")
    console.print(
        "Counts, GROUP BY, top 10, DISTINCT, OR, LIKE and arithmetic, filtered on random columns of the "
        "flights that left New York in 2013. A default crescando.open() store and an in-memory SQLite "
        "database run the same sequence of queries for a few seconds.\n"
    )


def print_comparison(comparison: Comparison) -> None:
    """Print the rates, the conditions under which they were measured, and the result of the check."""
    from rich.console import Console
    from rich.table import Table

    console = Console(highlight=False, markup=False)
    table = Table(title=f"Ad hoc queries on {comparison.rows:,} flights", title_justify="left")
    table.add_column("system", style="cyan")
    table.add_column("indexes")
    for name in ("clients", "queries", "per second", "median latency"):
        table.add_column(name, justify="right")
    for each in comparison.measurements:
        figures = f"{each.clients}", f"{each.queries:,}", f"{each.queries_s:,.0f}", f"{each.p50_ms:,.1f} ms"
        table.add_row(each.system, f"{each.indexes} columns" if each.indexes else "none", *figures)
    console.print(table)
    ours, *_, plain, indexed = comparison.measurements
    console.print(
        f"With {ours.clients} clients, whose queries share scans, crescando ran at "
        f"{_ratio(ours, plain)} times SQLite's rate without indexes, and at "
        f"{_ratio(ours, indexed)} times its rate with an index on each of the "
        f"{indexed.indexes} columns that the queries look up. SQLite has one connection, and so uses one "
        f"core; crescando can use all. The first of {comparison.statements} distinct statements:"
    )
    console.print(f"  {comparison.example.sql}  -- {comparison.example.params}", soft_wrap=True)
    if comparison.rows < N_FLIGHTS:
        console.print("\nThis sample is too small for shared scans to pay off; omit --quick.", style="yellow")
    note, command = _kernel_note(comparison)
    console.print(f"\n{note}", style=None if comparison.kernels == "numba" else "yellow")
    if command:
        console.print(f"  {command}", soft_wrap=True)
    for message in (*comparison.differences[:5], *(f"FAILED: {each}" for each in comparison.failures())):
        console.print(message, style="red")
    console.print(
        f"\n{len(comparison.differences)} of {comparison.checked:,} answers compared with SQLite's differ",
        style="bold" if comparison.failures() else "bold green",
    )


def _ratio(ours: Measurement, theirs: Measurement) -> str:
    ratio = ours.queries_s / theirs.queries_s
    return f"{ratio:.1f}" if ratio >= 1 else f"{ratio:.2g}"


def _kernel_note(comparison: Comparison) -> tuple[str, str]:
    """Return which kernels ran and how to measure the others, and the command that this needs, if any."""
    if comparison.kernels == "numba":
        return f"Kernels: compiled. To measure the NumPy kernels, set {VARIABLE}=numpy.", ""
    if comparison.kernels == "mixed":
        return "Kernels: NumPy at first, then compiled. Run the demo again to measure the compiled ones.", ""
    if comparison.was_compiling:
        return (
            "Kernels: NumPy. The faster, compiled kernels are being built in the background, which takes a "
            "few minutes, once, and used a core during this run. To measure them, wait for this command to "
            "finish and run the demo again:",
            f"{shlex.quote(sys.executable)} -m crescando.warming",
        )
    if os.environ.get(VARIABLE) == "numpy":
        return f"Kernels: NumPy. To measure the faster, compiled kernels, unset {VARIABLE}.", ""
    return (
        "Kernels: NumPy. The faster, compiled kernels need numba (the extra 'kernels'), a writable cache "
        "directory, and NUMBA_DISABLE_JIT unset.",
        "",
    )
