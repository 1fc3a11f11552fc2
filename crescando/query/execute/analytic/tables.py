"""Turns the scans of a query that runs whole in DuckDB into one extract for each table.

DuckDB still evaluates every condition, so an extract may hold any superset of the rows that matter.
"""

from collections.abc import Iterator, Sequence
from typing import cast

from crescando.compute.statement.row_keys import has_row_key
from crescando.expressions.expression import ColumnName, Expr, connect, with_columns
from crescando.expressions.parameters import with_values
from crescando.query.execute.analytic.extracts import TableExtract
from crescando.query.execute.analytic.terms import can_fail
from crescando.query.logical import plan, walk
from crescando.query.logical.substitution import used_fields
from crescando.query.rewrite.pushdown import table_tests
from crescando.query.typer import Typing
from crescando.query.typer.expressions import InputColumn
from crescando.schema import ColumnDef, DataType, TableSchema

TableKey = tuple[int, str]


def table_key(schema: TableSchema) -> TableKey:
    """Identify a table. A stored one can have the name of a system table."""
    return schema.id, schema.name


def used_columns(
    root: plan.Query, *, with_renamed: bool = False
) -> dict[TableKey, tuple[TableSchema, list[ColumnDef]]]:
    """Return each table with the columns in use, and optionally those that aliases name by position."""
    scans, used = walk.scans(root), {field for each in walk.queries(root) for field in used_fields(each)}
    if with_renamed:
        used.update(field for each in scans for field in each.fields[: each.n_aliases])
    found, names = dict[TableKey, tuple[TableSchema, list[ColumnDef]]](), dict[TableKey, set[str]]()
    for scan in scans:
        own = names.setdefault(key := table_key(scan.schema), set())
        own.update(name for field, name in zip(scan.fields, scan.names, strict=True) if field in used)
        # The target of a merge has the row key, which other scans of its table lack.
        schema = found[key][0] if key in found and has_row_key(found[key][0]) else scan.schema
        found[key] = schema, [each for each in schema.columns if each.name in own]
    return found


def table_extracts(
    written: plan.Query, rewritten: plan.Query, typing: Typing
) -> dict[TableKey, TableExtract]:
    """Return the columns that a query names, in the rows that its equivalent `rewritten` form reads."""
    filters: dict[TableKey, list[list[Expr]]] = {}
    for scan, tests in table_tests(rewritten, typing).items():
        filters.setdefault(table_key(scan.schema), []).append(list(_infallible(scan, tests, typing)))
    extracts = {}
    for key, (schema, used) in used_columns(written).items():
        is_filtered = key in filters and all(filters[key])
        where = connect("or", *(connect("and", *each) for each in filters[key])) if is_filtered else None
        extracts[key] = TableExtract(schema, tuple(x.name for x in used) or schema.column_names[:1], where)
    return extracts


def _infallible(scan: plan.Scan, tests: Sequence[Expr], typing: Typing) -> Iterator[Expr]:
    """Yield tests over stored columns. Storage would report errors in rows that the query never evaluates."""

    def stored(column: ColumnName) -> Expr:
        return ColumnName(scan.names[scan.fields.index(cast(InputColumn, column).input.source)])

    for typed in (typing.expression(each, DataType.BOOL) for each in tests):
        if not can_fail(typed.term):
            yield with_values(with_columns(typed.expression, stored), typing.values)
