"""Find the rows that writes would reject, without changing a table; see `engine.atomic_writes`."""

from collections.abc import Callable, Sequence

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.fused import Evaluator
from crescando.compute.statement.shape import Operation
from crescando.engine.scan.match.group import ShapeGroup
from crescando.engine.scan.match.sampling import TableSample
from crescando.engine.scan.write.blocks import BlockWriter, WriteReport
from crescando.engine.scan.write.writer import WriteTally
from crescando.engine.storage.segment import Block
from crescando.engine.storage.table import ScanTable


class _Rejections(WriteReport):
    """A report that counts rejected rows, and stores no others."""

    def apply(self, block: Block, rows: I64, store: Callable[[], None]) -> None:
        pass


def try_large_write(
    table: ScanTable, group: ShapeGroup, n_operations: int, evaluator: Evaluator, sample: TableSample
) -> WriteTally:
    """Return the rejected rows of the only operation of a group, which is evaluated block by block."""
    tally = WriteTally(n_operations, table.ranges)
    writer = BlockWriter(table, group, _Rejections(table, group, tally, None), evaluator, sample)
    for block in writer.blocks():
        writer.write(block)
    return tally


def without_large(writes: Sequence[Operation], index: int) -> Sequence[Operation]:
    """Return the writes before the position of a large one, or those at that position if it is the first."""
    large, first = writes[index].position, writes[0].position
    return [each for each in writes if each.position < large or each.position == first]
