"""Orders the queries of WITH RECURSIVE, and refuses the recursions that PostgreSQL refuses."""

from collections.abc import Iterator, Sequence
from graphlib import CycleError, TopologicalSorter

from crescando.errors import PostgresError
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import position_of
from crescando.sql.tree import Node

_FROM = ("from", "join", "lateral", "subquery", "table", "cte", "with", "union", "intersect", "except")


def in_dependency_order(ctes: Sequence[Node]) -> list[Node]:
    """Return the queries so that each follows those that it reads."""
    by_name = {each.alias: each for each in ctes}
    reads = {
        name: [table.name for table, _ in references(cte.this, set(by_name) - {name})]
        for name, cte in by_name.items()
    }
    try:
        return [by_name[name] for name in TopologicalSorter(reads).static_order()]
    except CycleError:
        raise unsupported("mutual recursion between WITH items", position=position_of(ctes[0])) from None


def references(node: Node, names: set[str], place: str = "") -> Iterator[tuple[Node, str]]:
    """Yield each table that means one of `names`, with the place that would forbid a recursion, if any."""
    if node.key == "table" and not node.db and node.this.key == "identifier" and node.name in names:
        yield node, place
    args = node.args
    if clause := args.get("with_"):
        hidden = {each.alias for each in clause.expressions} if clause.args["recursive"] else set()
        for cte in clause.expressions:
            yield from references(cte.this, names - hidden, place)
            hidden.add(cte.alias)
        names = names - hidden
    joins = args.get("joins") or ()
    padded = max((n for n, x in enumerate(joins) if x.args.get("side") in ("RIGHT", "FULL")), default=-1)
    for name, value in args.items():
        for index, child in enumerate(value if type(value) is list else [value]):
            if name == "with_" or not isinstance(child, Node):
                continue
            inner = ""
            if child.key in ("subquery", "exists") and (node.key not in _FROM or name == "on"):
                inner = "a subquery"
            elif name == "joins":
                inner = "an outer join" * (index < padded or child.args.get("side") in ("LEFT", "FULL"))
            elif padded >= 0 and name in ("from_", "this"):
                inner = "an outer join"
            elif node.key in ("intersect", "except") and (
                not args["distinct"] or (node.key, name) == ("except", "expression")
            ):
                inner = node.key.upper()
            yield from references(child, names, place or inner)


def recursive_union(cte: Node) -> Node | None:
    """Return the UNION of a query that reads itself, after checking its form; None for any other query."""
    name, body = cte.alias, cte.this
    found = list(references(body, {name}))
    if not found:
        return None
    while body.key == "subquery":
        body = body.this
    subject = f'recursive reference to query "{name}" must not appear'
    if body.key != "union":
        form = "non-recursive-term UNION [ALL] recursive-term"
        raise _invalid(f'recursive query "{name}" does not have the form {form}', cte)
    for table, _ in references(body.this, {name}):
        raise _invalid(f"{subject} within its non-recursive term", table)
    for table, place in found:
        if place:
            raise _invalid(f"{subject} within {place}", table)
    if len(found) > 1:
        raise _invalid(f"{subject} more than once", found[1][0])
    for clause in ("order", "limit", "offset"):
        if clause in body.args:
            raise unsupported(
                f"{clause.upper()} in a recursive query", position=position_of(body.args[clause])
            )
    union: Node = body
    return union


def _invalid(message: str, node: Node) -> PostgresError:
    return PostgresError("42P19", message, position=position_of(node))
