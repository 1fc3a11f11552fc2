"""Translates ``FETCH ... WITH TIES`` into a filter on the rank of each row.

``SELECT a FROM t ORDER BY b FETCH FIRST 3 ROWS WITH TIES`` becomes::

    SELECT s.a FROM (SELECT a, b FROM t) s QUALIFY rank() OVER (ORDER BY s.b) <= 3 ORDER BY s.b
"""

from collections.abc import Callable, Sequence

from crescando.errors import PostgresError
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import position_of
from crescando.sql.tree import Node, binary, column, connected, function, identifier, literal, table_alias

_LABEL = "ranked rows"


def has_ties(query: Node) -> bool:
    """Return whether a parsed query has WITH TIES, after checking its other clauses."""
    limit = query.args.get("limit")
    if not (limit and limit.args.get("with_ties")):
        return False
    position = position_of(limit)
    if "order" not in query.args:
        raise PostgresError(
            "42601", "WITH TIES cannot be specified without ORDER BY clause", position=position
        )
    if limit.expression.unnest().key == "null":
        raise PostgresError("2201W", "row count cannot be null in FETCH FIRST ... WITH TIES clause")
    if query.value:
        hint = "Select the keys in a subquery of IN, and lock their rows in the enclosing query."
        raise unsupported("WITH TIES with a locking clause", hint, position)
    return True


def with_ties(query: Node, names: Sequence[str], finish: Callable[[Node], Node]) -> Node:
    """Extend the limit of a bound query to the peers of its last row.

    `names` are those of its outputs. `finish` converts the query that yields all rows and their sort keys.
    """
    args = dict(query.args)
    order, count = args.pop("order"), args.pop("limit").expression
    outer = {name: args.pop(name) for name in ("with_", "offset") if name in args}
    labels, positions = [f"column{n + 1}" for n in range(len(names))], []
    for key in (each.this for each in order.expressions):
        if key.key == "literal" and type(key.value) is int:
            positions.append(key.value)
            continue
        if query.key != "select":
            raise unsupported("WITH TIES on an expression of a set operation", "Sort it in an outer query.")
        labels.append(f"sort key {len(labels) + 1}")
        args["expressions"] = [*args["expressions"], Node("alias", this=key, alias=identifier(labels[-1]))]
        positions.append(len(labels))
    if query.key == "select" and "distinct" in args:  # The order chooses the rows of DISTINCT ON.
        args["order"] = _with_keys(order, list(map(literal, positions)))
    rows = finish(Node(query.key, query.start, **args))

    columns = [column(_LABEL, each) for each in labels]
    order = _with_keys(order, [columns[each - 1] for each in positions])
    return Node(
        "select",
        query.start,
        expressions=[
            Node("alias", this=x, alias=identifier(y)) for x, y in zip(columns, names, strict=False)
        ],
        from_=Node("from", this=Node("subquery", this=rows, alias=table_alias(_LABEL, labels))),
        joins=[],
        qualify=Node("qualify", this=_is_kept(order, count, outer.get("offset"))),
        order=order,
        **outer,
    )


def _with_keys(order: Node, keys: Sequence[Node]) -> Node:
    pairs = zip(order.expressions, keys, strict=True)
    return Node("order", expressions=[Node("ordered", **old.args | {"this": key}) for old, key in pairs])


def _is_kept(order: Node, count: Node, offset: Node | None) -> Node:
    """Return the test that a row is not beyond the limit. A count of NULL keeps all rows."""
    rank, count = function("rank", over=Node("window", 0, order=order)), function("limit_count", count)
    if offset is None:
        test = binary(rank, "<=", count)
    else:
        rank = binary(rank, "-", function("coalesce", offset.expression, literal(0)))
        # A count of 0 also excludes the peers of the last row that is skipped.
        test = connected("and", [binary(rank, "<=", count), binary(count, ">", literal(0))])
    return function("coalesce", test, literal(True))
