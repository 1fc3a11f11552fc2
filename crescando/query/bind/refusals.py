"""Finds the calls with side effects that DuckDB cannot make as PostgreSQL would; see `Invocation.refusal`."""

from crescando.sql.tree import Node


def routine_refusal(call: Node) -> str:
    """A destructive routine must be called only for the rows that the query returns."""
    if not (call.value.is_destructive and _may_discard_rows(call)):
        return ""
    return (
        f"{call.value.name} could affect rows that this query discards; "
        "choose the rows in a subquery, and call it in the outer select list"
    )


def sequence_refusal(call: Node) -> str:
    """DuckDB evaluates column by column, so it cannot read the value that each row has just taken."""
    if call.this not in ("currval", "lastval"):
        return ""
    query = call
    while query.parent and query.key != "select":
        query = query.parent
    has_rows = query.args.get("from_") or query.key in ("update", "delete", "merge")
    if has_rows and any(x.key == "function" and x.this == "nextval" for x in query.walk()):
        return f"{call.this}() is not supported with this use of nextval(); select nextval() in a subquery"
    return ""


def _may_discard_rows(call: Node) -> bool:
    """Return whether DuckDB could evaluate a call for more rows than PostgreSQL does."""
    if not any(each.key == "column" for each in call.walk(lambda each: each.key == "select")):
        return False
    node, is_output = call, False
    while (query := node.parent) is not None:
        if query.key in ("and", "or") or any(map(query.args.get, ("limit", "offset", "filter"))):
            return True
        if query.key == "select" and node.arg_key == "expressions":
            is_output = True
        elif query.key == "select":
            is_filtered = node.key != "with" and any(map(query.args.get, ("where", "joins", "having")))
            if is_filtered or not is_output:
                return True
        node = query
    return False
