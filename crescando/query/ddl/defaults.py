"""Sets the default of a column, and converts it when the column's type changes."""

from decimal import Decimal

from crescando.common.dates import dt
from crescando.compute.expressions.python_values import python_values
from crescando.errors import CrescandoError
from crescando.query.ddl.changes import with_column_changed
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.sql.printer import quoted
from crescando.sql.tree import Node
from crescando.sql.type_names import type_name


def with_default(table: TableSchema, name: str, action: Node) -> TableSchema:
    """Give a column the default of a definition or an action, in place of any identity."""
    sql = action.args["default"].value if "default" in action.args else ""
    if sql == "NULL" and not table.column(name).domain:  # Otherwise it overrides the default of the domain.
        sql = ""
    return with_column_changed(table, name, identity=None, default=sql)


def converted_default(column: ColumnDef, kind: DataType) -> str:
    """Return the default that a column has after a change of its type, converted like the rows.

    As in PostgreSQL, a number that stays fractional is converted from its expression, and so rounded once.
    """
    from crescando.client.execution.defaults import default_column

    def value(default: str, of: DataType) -> object:
        # Two distant times keep a default that reads the clock from passing for a constant.
        times = (dt.datetime(year, 1, 2, 3, 4, 5, tzinfo=dt.UTC) for year in (2000, 2001))
        try:
            found = {
                repr(x): x
                for now in times
                for x in python_values(default_column(ColumnDef("", of, default=default), 1, now))
            }
        except CrescandoError:
            return None
        return found.popitem()[1] if len(found) == 1 else None

    stays_fractional = column.type.is_number and (kind.is_float or kind.scale)
    if kind is column.type or stays_fractional or (old := value(column.default, column.type)) is None:
        return column.default
    literal = quoted(f"\\x{old.hex()}" if isinstance(old, bytes) else _plain(old))
    sql = f"CAST(CAST({literal} AS {type_name(column.type)}) AS {type_name(kind)})"
    new = value(sql, kind)
    return column.default if new is None or new == value(column.default, kind) else sql


def _plain(value: object) -> str:
    return format(value, "f") if isinstance(value, Decimal) else str(value)
