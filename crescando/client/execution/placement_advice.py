"""Finds the tables whose reads keep going to all partitions, although they name one value of some column."""

from collections import Counter, defaultdict
from typing import TYPE_CHECKING, Any, NamedTuple

import msgspec
from msgspec import Struct, field

from crescando.common.lazy import lazy_import
from crescando.common.logs import get_logger
from crescando.compute.statement.relations import Relation, on_table
from crescando.compute.statement.shape import Apply, ColumnRef, JoinShape, Parameter, Shape, Term
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema
from crescando.types import FULL_RING

if TYPE_CHECKING:
    from crescando.sql.printer import quoted_name
else:
    lazy_import(globals(), "crescando.sql.printer", "quoted_name")

WINDOW_READS = 64
"""A table is judged by this many filtered reads in a row."""

PAUSE_READS = 1_024
"""This many reads are then skipped, so that watching costs little."""

SHARE_MIN = 0.75
"""The share of a window that another partition key must send to one partition."""

VALUES_MIN = 8
"""A column with fewer values in a window, such as a status, would spread the rows unevenly."""

_log = get_logger(__name__)


class Advice(NamedTuple):
    """A better partition key for a table, and the share of its recent reads that name a value of it."""

    table: TableSchema
    column: str
    share: float

    @property
    def problem(self) -> str:
        """What was observed."""
        return (
            f"table {self.table.name!r} is {self.table.placement}, so {self.share:.0%} of its recent queries "
            f"read every partition for one value of {self.column!r}"
        )

    @property
    def fix(self) -> str:
        """The statement, or the follower's option, that changes the placement."""
        return placement_fix(self.table, self.column)


def placement_fix(table: TableSchema, column: str | None) -> str:
    """Return the statement or option that partitions a table by a column, or makes it a reference table."""
    if table.followed:
        name = f"{table.namespace.schema}.{table.local_name}"
        return f"--partition-by {name}.{column}" if column else f"--reference {name}"
    name = quoted_name(table.local_name)
    if table.namespace.prefix:
        name = f"{quoted_name(table.namespace.schema)}.{name}"
    setting = f"partition_key = {quoted_name(column)}" if column else "placement = reference"
    return f"ALTER TABLE {name} SET ({setting})"


class _Window(Struct):
    n_reads: int = 0
    """Negative during a pause."""
    counts: Counter[int] = field(default_factory=Counter)
    hashes: defaultdict[int, set[int]] = field(default_factory=lambda: defaultdict(set))


class PlacementWatch:
    """Watches the reads of one client. A race between threads only loses a sample."""

    def __init__(self) -> None:
        self._windows: defaultdict[int, _Window] = defaultdict(_Window)
        self.advice: dict[int, Advice] = {}
        """By the id of the table, which a new placement changes."""

    def observe(self, read: Request) -> None:
        """Count a read on a ring with several partitions."""
        if (table := read.schema) is None or table.is_reference or table.temporary_of:
            return
        window = self._windows[table.id]
        if window.n_reads < 0:
            window.n_reads += 1
        elif (where := _filter(read.shape)) is not None:
            window.n_reads += 1
            if read.ranges == (FULL_RING,):
                for column, value in _equalities(where, read.parameters).items():
                    window.counts[column] += 1
                    window.hashes[column].add(hash(value))
            if window.n_reads >= WINDOW_READS:
                self._windows[table.id] = _Window(-PAUSE_READS)
                self._judge(table, window)

    def _judge(self, table: TableSchema, window: _Window) -> None:
        previous = self.advice.pop(table.id, None)
        for column_id, count in window.counts.most_common():
            column, share = table.column_by_id(column_id), count / window.n_reads
            is_suitable = share >= SHARE_MIN and len(window.hashes[column_id]) >= VALUES_MIN
            if column and column.name != table.partition_key and is_suitable:
                advice = self.advice[table.id] = Advice(table, column.name, share)
                if previous is None or previous.column != advice.column:
                    verb = "start the follower with" if table.followed else "run:"
                    _log.warning("%s; %s %s", advice.problem, verb, advice.fix)
                return


def _filter(shape: Shape) -> Term | None:
    """Return the predicate on the table that a read scans."""
    if not (isinstance(shape, JoinShape) and shape.relation):
        return shape.where
    where = msgspec.msgpack.decode(shape.relation, type=Relation).driving.where
    return None if where is None else on_table(where)


def _equalities(where: Term, parameters: Any) -> dict[int, Any]:
    found = {}
    for each in where.args if isinstance(where, Apply) and where.op == "and" else (where,):
        match each:
            case Apply(op="=", args=(ColumnRef() as column, Parameter() as x)) if not column.type.is_float:
                found[column.column] = parameters[x.index]
    return found
