"""Choose how the snapshot of a table, view or query is read."""

from crescando.expressions.expression import Expr
from crescando.spark.query_source import QueryPartition, QuerySource, ResultPartition
from crescando.spark.reading import ReadPartition, TableSource
from crescando.spark.snapshots import Snapshot

AnyPartition = ReadPartition | QueryPartition | ResultPartition


def source_of(snapshot: Snapshot, where: str | Expr | None) -> TableSource | QuerySource:
    """Return the rows of a snapshot that match the user's own predicate."""
    return QuerySource(snapshot, where) if snapshot.schema.view else TableSource(snapshot, where)
