"""The open branches of one engine. A logged write finds its branch by its shape and parameters."""

from collections.abc import Sequence
from typing import Annotated, Any

import msgspec
import numpy as np
from msgspec.structs import replace

from crescando.compute.columns.sort_keys import Mask
from crescando.compute.expressions.constants import Constants
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.load_steps import ATTEMPT_MAX, REMOVALS, Deletion, LoadWrite
from crescando.compute.statement.operations import OperationArrays
from crescando.compute.statement.shape import CopyShape, Kind, MergeShape, Parameter, Shape, encode_parameters
from crescando.engine import preparing
from crescando.engine.parallel import Workers
from crescando.engine.plan import ShapePlan
from crescando.engine.preparing import Statement
from crescando.engine.scan.branches.branch import Branch
from crescando.engine.scan.branches.copies import CopyBranch, anonymous, for_shadow, require_same_layout
from crescando.engine.scan.branches.loads import LoadBranch, Winners
from crescando.engine.scan.branches.matching import BoundStatement
from crescando.engine.scan.branches.merges import MergeBranch
from crescando.engine.scan.branches.sample import ScatteredSample
from crescando.engine.scan.branches.survey import Survey
from crescando.engine.scan.branches.writes import WriteBranch
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.results import ResultBuilder
from crescando.engine.scan.shapes import Shapes
from crescando.engine.scan.write.writer import WriteTally
from crescando.engine.storage.segment import Segment
from crescando.engine.storage.table import ScanTable, StagedRows
from crescando.engine.validate import StaleShape, columns_of, validate_parameters
from crescando.errors import StatementError
from crescando.schema import DataType
from crescando.types import Scope

_Partition = Annotated[int, msgspec.Meta(ge=0, le=REMOVALS)]
_Attempt = Annotated[int, msgspec.Meta(ge=0, le=ATTEMPT_MAX)]
_LOAD_PARAMETERS: Any = tuple[str, tuple[tuple[_Partition, _Attempt], ...]]


class ScanBranches:
    """Implements `engine.preparing.Branches`."""

    def __init__(
        self,
        tables: dict[int, ScanTable],
        shapes: Shapes,
        evaluator: Evaluator,
        survey: Survey,
        workers: Workers,
    ) -> None:
        self._tables, self._shapes, self._evaluator = tables, shapes, evaluator
        self._survey, self._workers = survey, workers
        self._branches: list[Branch] = []

    @property
    def n_bytes(self) -> int:
        """The memory of the revisions. Any thread may read it."""
        return sum(each.n_bytes for each in self._branches)

    def _bound(self, statement: Statement, *kinds: Kind) -> BoundStatement | None:
        shape, parameters = statement
        table = self._tables.get(shape.table)
        if table is None or shape.kind not in kinds or type(shape) is not Shape:
            return None
        if not isinstance(plan := self._shapes.find(shape, self._tables).plan, ShapePlan):
            return None
        try:
            validate_parameters(shape, table.schema, parameters)
        except StaleShape, StatementError:
            return None
        return BoundStatement(plan, parameters, self._evaluator)

    def estimate(self, write: Statement) -> int:
        """See `Branches.estimate`."""
        if type(write.shape) is MergeShape:
            return preparing.LARGE_ROWS
        if write.shape.kind is Kind.UPDATE:  # Only the predicate matters, and it may assign keys.
            shape = replace(write.shape, kind=Kind.DELETE, assignments=(), returning=(), names=0)
            write = Statement(shape, write.parameters)
        if (bound := self._bound(write, Kind.DELETE)) is None:
            return 0
        table = self._tables[write.shape.table]
        if not (sample := ScatteredSample(table)).n_rows:
            return 0
        with np.errstate(all="ignore"):
            rows, _ = bound.matches(sample, bound.candidates(sample))
        n_rows = len(rows) * table.n_rows // sample.n_rows
        if n_rows < preparing.LARGE_ROWS and write.shape.where is not None:
            self._survey.note_tested(write.shape.table, columns_of(write.shape.where))
        return n_rows

    def open(self, write: Statement, check: Statement | None) -> Branch | None:
        """See `Branches.open`."""
        if (branch := self._new_branch(write, check)) is not None:
            self._branches = [*(each for each in self._branches if each.is_open), branch]
        return branch

    def _new_branch(self, write: Statement, check: Statement | None) -> Branch | None:
        shape, parameters = write
        if isinstance(shape, MergeShape) and shape.is_of_load:
            return self._new_load(shape.table, parameters)
        if isinstance(shape, MergeShape):
            try:
                return self._new_merge(shape, is_prepared=True)
            except StatementError:
                return None
        if isinstance(shape, CopyShape) and shape.source in self._tables:
            try:
                return CopyBranch(self._tables[shape.source], shape, parameters, self._evaluator, {})
            except StaleShape, StatementError:
                return None
        if (bound := self._bound(write, Kind.UPDATE, Kind.DELETE)) is None:
            return None
        counted = self._bound(check, Kind.READ) if check and check.shape.table == shape.table else None
        if counted is not None and not _is_count(counted):
            counted = None
        table = self._tables[shape.table]
        return WriteBranch(table, bound, counted, shape, table, self._workers)

    def _new_merge(self, shape: MergeShape, *, is_prepared: bool) -> MergeBranch:
        if not {shape.source, shape.table} <= self._tables.keys():
            raise StatementError("a merge needs two tables")
        return MergeBranch(
            self._tables[shape.table], self._tables[shape.source], shape, is_prepared=is_prepared
        )

    def merge_branch(self, shape: MergeShape) -> MergeBranch:
        """Return the branch of a merge, or else a new one. Raises `StatementError` if that is invalid."""
        for each in self._branches:
            if each.is_open and isinstance(each, MergeBranch) and each.shape == shape:
                return each
        return self._new_merge(shape, is_prepared=False)

    def _new_load(self, table_id: int, parameters: tuple[Any, ...]) -> LoadBranch | None:
        try:
            load, winners = msgspec.convert(parameters, _LOAD_PARAMETERS)
        except msgspec.ValidationError:
            return None
        table = self._tables.get(table_id)
        if table is None or (staged := table.staged.get(load)) is None or staged.is_sealed:
            return None
        # Where no stored row remains, sorting the keys is enough to find that none is repeated.
        write = staged.begin.write
        is_first_load = write is LoadWrite.OVERWRITE or (write is LoadWrite.INSERT and not table.n_rows)
        if is_first_load or not staged.is_by_key(table.schema, winners):
            return None
        return LoadBranch(table, staged, winners, is_prepared=True)

    def load_branch(self, staged: StagedRows, winners: Winners) -> LoadBranch | None:
        """Return the branch on which the seal or the commit of a load has been prepared, if any."""
        for each in self._branches:
            is_usable = each.is_open and each.keeps_rows
            if (
                is_usable
                and isinstance(each, LoadBranch)
                and (each.staged, each.winners) == (staged, winners)
            ):
                return each
        return None

    def replaced_rows(self, deletion: Deletion, *, is_final: bool) -> dict[Segment, Mask]:
        """Return the rows that a valid deletion matches. Its prepared branch stays open unless `is_final`."""
        shape, parameters = deletion.shape, deletion.parameters
        prepared = (x for x in self._usable() if x.shape == shape and _has_parameters(x.write, parameters))
        if (branch := next(prepared, None)) is None:
            table, bound = self._tables[shape.table], self._bound(Statement(shape, parameters), Kind.DELETE)
            assert bound is not None
            branch, is_final = WriteBranch(table, bound, None, shape, table, self._workers), True
        rows = branch.applied_rows()
        if is_final:
            branch.close()
        return rows

    def fill_copy(
        self, shape: CopyShape, members: OperationArrays, main: ScanTable | None, builder: ResultBuilder
    ) -> None:
        """Execute a copy, from its branch if it has one. A shadow engine passes its main engine's copy."""
        try:
            if len(members) > 1 or not {shape.source, shape.table} <= self._tables.keys():
                raise StatementError("a copy needs two tables, and can run only once")
            branch = self._copy_branch(shape, members.rows()[0], main)
        except (StaleShape, StatementError) as error:
            builder.fail_all(members, "invalid", str(error))
            return
        copy, order = self._tables[shape.table], members.order.item(0)
        tally = WriteTally(order + 1, copy.ranges)
        branch.fill(copy, tally, order)
        builder.add_writes(ShapeGroup(branch.write.plan, members, Constants(members.parameters)), tally)

    def _copy_branch(
        self, shape: CopyShape, parameters: tuple[Any, ...], main: ScanTable | None
    ) -> CopyBranch:
        source, copy = self._tables[shape.source], self._tables[shape.table]
        require_same_layout(shape, source, copy)
        for each in self._usable():
            is_equal = each.shape == anonymous(shape) and _has_parameters(each.write, parameters)
            if is_equal and isinstance(each, CopyBranch):
                return each
        shape, dictionaries = (shape, {}) if main is None else for_shadow(shape, source, copy, main)
        return CopyBranch(source, shape, parameters, self._evaluator, dictionaries)

    def close_table(self, table: int) -> None:
        """Close the branches of a table that is dropped, or whose columns change."""
        for each in self._branches:
            if table == each.table.schema.id or (
                isinstance(each, MergeBranch) and table == each.source.schema.id
            ):
                each.close()
        self._branches = [each for each in self._branches if each.is_open]

    def _usable(self) -> list[WriteBranch]:
        return [x for x in self._branches if x.is_open and x.keeps_rows and isinstance(x, WriteBranch)]

    def digest(self, check: Statement, scope: Scope) -> int | None:
        """See `Branches.digest`."""
        for each in self._usable():
            if (
                each.check
                and each.check.plan.shape == check.shape
                and _has_parameters(each.check, check.parameters)
            ):
                return each.count_checked(scope)
        return None

    def find(self, groups: Sequence[ShapeGroup]) -> dict[int, WriteBranch]:
        """Return the branches of a batch's writes, by batch index."""
        found: dict[int, WriteBranch] = {}
        for branch in self._usable():
            for group in (each for each in groups if each.plan.shape == branch.shape):
                for index, parameters in zip(group.order.tolist(), group.members.rows(), strict=True):
                    is_free = index not in found and branch not in found.values()
                    if is_free and _has_parameters(branch.write, parameters):
                        found[index] = branch
        return found


def _is_count(read: BoundStatement) -> bool:
    """Return whether a read is ``sum(1)``."""
    shape = read.plan.shape
    if shape.group_by or [each.function for each in shape.aggregates] != ["sum"]:
        return False
    term = shape.aggregates[0].term
    return isinstance(term, Parameter) and term.type is DataType.INT64 and read.parameters[term.index] == 1


def _has_parameters(bound: BoundStatement, parameters: tuple[Any, ...]) -> bool:
    shape = bound.plan.shape
    # Unlike ``==``, the encoding distinguishes the two zeros, and equates NaN with itself.
    return encode_parameters(shape, bound.parameters) == encode_parameters(shape, tuple(parameters))
