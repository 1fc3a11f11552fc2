"""The RETURNING list of a MERGE, in which a column of the target has its old value only for a deleted row."""

from collections import Counter
from collections.abc import Sequence

from msgspec.structs import asdict, replace

from crescando.client.data.answer import Answer
from crescando.client.execution.outcome import MergeWriteResult, WriteResult
from crescando.client.integrity.key_changes import Columns
from crescando.compute.statement.shape import Column
from crescando.expressions.values.columns import concatenate
from crescando.query.execute.plans import ParamValues
from crescando.query.logical.merge_into import MergeInto
from crescando.query.writes.staged import ReturnedRows
from crescando.query.writes.terms import ReturnedTerms


class MergeReturning:
    """The plan of the list.

    Attributes
    ----------
    foreign : list of Reference
        What it reads of the source, and the number of the clause for ``merge_action()``.
    names : list of str
        The columns of the target that it reads.
    """

    def __init__(self, merge: MergeInto) -> None:
        returning = merge.returning
        as_deleted = {**returning.is_before, **dict.fromkeys(merge.target_copies.values(), True)}
        self.table, self.of_written = merge.target.schema, ReturnedTerms(returning)
        self.of_deleted = ReturnedTerms(returning._replace(is_before=as_deleted))
        self.foreign = list(self.of_written.foreign.values())
        self.names = list(dict.fromkeys(each.column for each in self.of_written.columns.values()))


class MergeResult:
    """Counts the changed rows of one execution, and computes their RETURNING list."""

    def __init__(self, returning: MergeReturning, values: ParamValues) -> None:
        self._deleted = ReturnedRows(returning.table, returning.of_deleted, values)
        self._written = ReturnedRows(returning.table, returning.of_written, values)
        self._counts = Counter[str]()

    def begin(self, no_foreign: Sequence[Column]) -> None:
        """Evaluate the list on no rows, which determines its types and reports errors in them."""
        self._deleted.add(None, None, no_foreign, 0)
        self._written.add(None, None, no_foreign, 0)

    def add(self, old: Columns | None, new: Columns | None, foreign: Sequence[Column], n_rows: int) -> None:
        """See `ReturnedRows.add`."""
        self._counts["delete" if new is None else "insert" if old is None else "update"] += n_rows
        (self._deleted if new is None else self._written).add(old, new, foreign, n_rows)

    def at(self, position: int) -> WriteResult:
        """Return the statement's result."""
        plain = self._written.result(position, self._counts.total())
        result = MergeWriteResult(**asdict(plain), by_action=tuple(self._counts.items()))
        written, deleted = result.returned, self._deleted.result(position, 0).returned
        if written is None or deleted is None:
            return result
        columns = [concatenate(each) for each in zip(deleted._columns, written._columns, strict=True)]
        return replace(result, returned=Answer.of(written.position, tuple(written.names), columns))
