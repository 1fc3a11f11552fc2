"""Makes the copies of a volatile expression share one value, by a numbered call of `ONE_VALUE`."""

from itertools import count

from msgspec.structs import replace

from crescando.sql.postgres.bound_values import Value, is_draw
from crescando.sql.tree import ONE_VALUE, Node, function, literal

SEQUENCE_FUNCTIONS = ("nextval", "currval", "lastval", "setval")
SERIAL_SEQUENCE = "pg_get_serial_sequence"

_numbers = count(1_000_000)
"""They begin above those of `stages.with_copies_marked`."""


def new_number() -> int:
    """Return a number that no other call of `ONE_VALUE`, and no other `Scope.argument_mark`, has."""
    return next(_numbers)


def changes_sequence(node: Node) -> bool:
    """Return whether a node calls ``nextval`` or ``setval``."""
    return node.key == "function" and node.this in ("nextval", "setval")


def is_volatile(node: Node) -> bool:
    """Return whether an expression draws a random value or changes a sequence, at any depth."""
    return any(is_draw(each) or changes_sequence(each) for each in node.parts())


def is_shared(node: Node) -> bool:
    """Return whether a node calls `ONE_VALUE`."""
    return node.key == "function" and node.this == ONE_VALUE


def drawn_once(value: Value) -> Value:
    """Return a value that can be copied, even if it is volatile."""
    unshared = value.node.walk(is_shared) if is_volatile(value.node) else ()
    if not any(is_draw(each) or changes_sequence(each) for each in unshared):
        return value
    return replace(value, node=function(ONE_VALUE, literal(new_number()), value.node), shown=None)


def shared_draws(node: Node, mark: int) -> list[Node]:
    """Return the calls of `ONE_VALUE`, except in the arguments that a query with another mark computes."""
    nodes = node.walk(lambda each: each.key == "paren" and each.value not in (None, mark))
    return list(filter(is_shared, nodes))
