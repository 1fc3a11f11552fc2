"""The correspondence between the store's column types and PostgreSQL's."""

from typing import NamedTuple

from crescando.schema import DataType, TableSchema
from crescando.sql.postgres import oids


class ResultField(NamedTuple):
    """A result column, as a RowDescription message describes it."""

    name: str
    oid: int
    typmod: int = -1
    size: int = -1
    origin: tuple[int, int] = (0, 0)
    """The OID of the table that the values come from, and the number of the column."""

    @property
    def padded_width(self) -> int:
        """The length of a ``char(n)``, which is stored without trailing spaces; otherwise 0."""
        return max(0, self.typmod - oids.HEADER) if self.oid == oids.BPCHAR else 0

    @staticmethod
    def of(name: str, oid: int, typmod: int = -1) -> ResultField:
        """Return a field with the size of its type."""
        return ResultField(name, oid, typmod, oids.TYPES[oid].size if oid in oids.TYPES else -1)


def table_oid(schema: TableSchema) -> int:
    """Return the OID of a table or view. Those below 16,384 belong to PostgreSQL's own objects."""
    return 16_384 + schema.stable_id


def oid_of(kind: DataType | None) -> int:
    """Return the PostgreSQL type that holds the values of a store type; ``text`` if it is unknown."""
    return oids.TEXT if kind is None else kind.descriptor.postgres[0].oid
