"""Execute a few operations that name their rows, without the fixed cost of a cycle.

Here a *cycle* is a `cycle.Cycle`, one pass over a table, and not the storage process's cycle around it.

`ScanEngine` tries this first. Every operation must be one of `key_statements` or `row_inserts`; otherwise the
whole batch goes to a cycle. Consecutive operations of one sender and shape form a *run*, whose rows are read
and written together. Expressions are evaluated on Python values, since NumPy's cost per call dominates for a
few rows.

The only failure reported here is a duplicate key, which ``ON CONFLICT`` makes common. At the first run that
has another row error or many rows, the rest of the batch is left to a cycle. An invalid write refuses its
whole write batch, so all parameters are validated before any operation is executed.

Benchmark for the thresholds: ``bench-application``.
"""

from collections.abc import Container, Mapping, Sequence

from crescando.compute import kernels
from crescando.compute.statement.operations import DataEntry
from crescando.compute.statement.shape import Operation
from crescando.engine.scan.fast_paths.key_statements import KeyStatement
from crescando.engine.scan.fast_paths.row_inserts import RowInsert
from crescando.engine.scan.results import ResultBuilder
from crescando.engine.scan.shapes import Shapes
from crescando.engine.storage.table import ScanTable

RUNS_MAX, COMPILED_RUNS_MAX = 8, 64
"""More runs per table are cheaper in one cycle."""

RUN_OPERATIONS = 5
"""With the compiled kernels, this many further operations of a run cost as much as a run."""

Statement = KeyStatement | RowInsert


class KeyExecutor:
    """Executes small batches of key operations."""

    def __init__(self, shapes: Shapes) -> None:
        self._statement = shapes.key_statement

    def execute(
        self,
        operations: Sequence[DataEntry],
        tables: Mapping[int, ScanTable],
        results: ResultBuilder,
        captured: Container[int] = (),
    ) -> tuple[Sequence[DataEntry], int, int]:
        """Execute a prefix of a batch; return the rest, the prefix's length and the stored rows changed.

        A write to a `captured` table, whose changes a feed follows, leaves the whole batch to a cycle.
        """
        runs = self._runs(operations, tables, captured)
        n_done = n_dirty = 0
        for index, (statement, table, run) in enumerate(runs):
            if not (index and table is runs[index - 1][1]) and table.is_untidy:
                table.compact()
            n_changed = statement.execute(table, run, results)
            if n_changed is None:
                rest = [x for _, _, later in runs[index:] for x in later] if index else operations
                return rest, n_done, n_dirty
            if statement.may_orphan_strings:
                table.n_changed += n_changed or 1
            n_done, n_dirty = n_done + len(run), n_dirty + n_changed
        return () if runs else operations, n_done, n_dirty

    def is_brief(
        self, operations: Sequence[DataEntry], tables: Mapping[int, ScanTable], captured: Container[int]
    ) -> bool:
        """Return whether `execute` can be expected to take a whole batch, without scanning a table."""
        runs = self._runs(operations, tables, captured)
        return bool(runs) and all(
            statement.is_brief(table, each.parameters)
            for statement, table, run in runs
            if isinstance(statement, KeyStatement)
            for each in run
        )

    def _runs(
        self, operations: Sequence[DataEntry], tables: Mapping[int, ScanTable], captured: Container[int]
    ) -> list[tuple[Statement, ScanTable, list[Operation]]]:
        """Split a batch into runs of valid operations; return none if it needs a cycle."""
        is_compiled = kernels.compiled("rows") is not None
        run_cost = RUN_OPERATIONS if is_compiled else 1
        allowance = run_cost * (COMPILED_RUNS_MAX if is_compiled else RUNS_MAX)
        runs: list[tuple[Statement, ScanTable, list[Operation]]] = []
        seen, left, shape, sender = set[int](), 0, None, None
        for entry in operations:
            if entry.shape is not shape or entry.sender != sender or not runs[-1][0].joins_runs:
                shape, sender = entry.shape, entry.sender
                table = tables.get(shape.table)
                statement = None if table is None or not table.segments else self._statement(shape, table)
                if table is None or statement is None or not statement.can_execute(table):
                    return []
                if shape.table in captured and not statement.is_read:
                    return []
                if shape.table not in seen:
                    seen, left = seen | {shape.table}, left + allowance
                runs += ((statement, table, []),)
                left -= run_cost - 1
            statement, table, run = runs[-1]
            if isinstance(entry, Operation):
                left -= 1
                run += (entry,)
            elif (left := left - len(entry)) >= 0 and statement.joins_runs:
                run += entry.split()
            else:
                return []
            if left < 0:
                return []
        for statement, _, run in runs:
            for each in run:
                if not statement.accepts(each.parameters):
                    return []
        return runs
