"""Turns the expressions and queries of DDL into the templates of `crescando.catalog.originals`.

`tracer` binds a tree again to learn its names and types. `expressions` and `queries` then print it in the
style of PostgreSQL's ``pg_get_expr`` and ``pg_get_viewdef``.
"""

from contextlib import suppress

from crescando.sql.postgres.deparse.constants import type_name
from crescando.sql.postgres.deparse.queries import Deparser, sort_order
from crescando.sql.postgres.deparse.tracer import Tracer
from crescando.sql.postgres.statement_binder import StatementBinder
from crescando.sql.postgres.types import Type
from crescando.sql.postgres.values import assigned, scalar
from crescando.sql.tree import Node

__all__ = ["expression_template", "query_template", "record_query", "recorded", "sort_order", "type_name"]


def expression_template(node: Node, tracer: Tracer, kind: Type | None = None) -> str:
    """Return the template of an expression, whose value is assigned to `kind` if that is given."""
    value = tracer.expression(node)
    if value.literal:
        assigned(value, kind.base, "") if kind else scalar(value)
    return Deparser(tracer).expression(node)


def query_template(node: Node, tracer: Tracer) -> str:
    """Return the template of a view's query."""
    tracer.query(node).finished()
    return Deparser(tracer).query(node, is_view=True)


def recorded(
    binder: StatementBinder, node: Node, stored: Node, kind: Type | None = None, column: str = ""
) -> Node:
    """Record an expression of the current scope as the original of a ``stored`` node, and return that."""
    with suppress(RecursionError):  # The definition is valid, and can be reflected without its original.
        template = expression_template(node.copy(), Tracer.like(binder), kind)
        binder.inputs.originals.append((column, stored.value, template))
    return stored


def record_query(binder: StatementBinder, node: Node) -> None:
    """Record the original of a view, unless it calls a function of a source, which a dump would lack."""
    if binder.source_calls:
        return
    with suppress(RecursionError):
        binder.inputs.originals.append(("", "", query_template(node.copy(), Tracer.like(binder))))
