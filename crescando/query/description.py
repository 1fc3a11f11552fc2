"""The result of `Session.describe`."""

from dataclasses import dataclass

from crescando.schema import ColumnDef, DataType


@dataclass(frozen=True, slots=True)
class Description:
    """The parameters and the result columns of a SQL statement; see `Session.describe`.

    Attributes
    ----------
    parameters : tuple of DataType or None
        The type of each parameter: by position for ``?`` and ``$1``, and in order of first appearance for
        ``:name``. A list has the type of its items, and a ``numeric`` has no fixed scale.
    columns : tuple of ColumnDef
        The columns of the result; empty for DDL, or a write without RETURNING. An output that is just a
        table's column keeps its `declared` type. Every output is reported as nullable.
    """

    parameters: tuple[DataType | None, ...]
    columns: tuple[ColumnDef, ...]
