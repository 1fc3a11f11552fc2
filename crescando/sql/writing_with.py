"""The tree of a statement whose WITH clause has an INSERT, UPDATE, DELETE or MERGE."""

from crescando.sql.tree import WRITES, Node

WRITING_WITH = "writing with"
"""The root of its translation. Its ``this`` is the main statement, and its ``with_`` is the clause."""


def writes_in_with(statement: Node) -> list[Node]:
    """Return the writes among a statement's own WITH queries."""
    clause = statement.args.get("with_")
    return [each.this for each in clause.expressions if each.this.key in WRITES] if clause else []


def without_with(statement: Node) -> Node:
    """Return the main statement."""
    clauses = {name: each for name, each in statement.args.items() if name != "with_"}
    return Node(statement.key, statement.start, statement.value, **clauses)
