"""Parses SET, RESET and SHOW of ``crescando.reuse`` for embedded sessions."""

from __future__ import annotations

from crescando.sql.parser.cursor import Cursor
from crescando.sql.tree import Node

REUSE = "crescando.reuse"

_VALUES = {
    **dict.fromkeys(("on", "true", "yes", "1", "default"), True),
    **dict.fromkeys(("off", "false", "no", "0"), False),
}


def read_reuse(cursor: Cursor) -> Node | None:
    """Read such a statement, if it is one. The node has the new value, or None for SHOW."""
    first, start = cursor.at, cursor.peek().start
    verb = cursor.accept("set local", "set session", "set", "reset", "show")
    if not (verb and cursor.accept("crescando . reuse")):
        cursor.at = first
        return None
    if verb == "set local":
        raise cursor.unsupported(f"SET LOCAL {REUSE}", "use SET and RESET")
    node = Node("set", start)
    node.args["this"], node.value = REUSE, None if verb == "show" else True
    if verb not in ("reset", "show"):
        cursor.expect("=", "to")
        node.value = _VALUES.get(cursor.content(cursor.peek()).lower())
        if node.value is None:
            raise cursor.failure(
                f'parameter "{REUSE}" requires a Boolean value', cursor.peek().start, "22023"
            )
        cursor.take()
    cursor.finish()
    return node
