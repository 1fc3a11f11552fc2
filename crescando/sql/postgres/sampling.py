"""Binds TABLESAMPLE. Tables have no pages, so both methods select each row independently."""

from crescando.errors import PostgresError
from crescando.sql.postgres.types import FLOAT8
from crescando.sql.postgres.values import Value, required
from crescando.sql.tree import Node, binary, function, literal


def sampled(table: Node, method: str, percentage: Value) -> Node:
    """Return a subquery that selects a random sample of a bound table."""
    if method not in ("bernoulli", "system"):
        raise PostgresError("42704", f"tablesample method {method} does not exist")
    limit = required(percentage, FLOAT8, "TABLESAMPLE").node
    if (
        (given := percentage.literal)
        and percentage.type.category == "number"
        and not 0 <= float(given.sign + given.pinned()) <= 100
    ):
        raise PostgresError("2202H", "sample percentage must be between 0 and 100")
    where = Node("where", this=binary(binary(function("random"), "*", literal(100)), "<", limit))
    query = Node("select", expressions=[Node("star")], from_=Node("from", this=table), joins=[], where=where)
    return Node("subquery", this=query)
