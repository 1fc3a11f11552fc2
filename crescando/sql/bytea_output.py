"""Applies the setting ``bytea_output``, which selects the function that converts bytes to a string."""

from crescando.sql.clock import CLOCK
from crescando.sql.dialects import CRESCANDO
from crescando.sql.lexer import scan

HEX, ESCAPE = "bytes_to_string", "bytes_to_escaped_string"


def with_session_output(query: str) -> str:
    """Return the stored query of a view with the function of the session that reads it."""
    old, new = (HEX, ESCAPE) if CLOCK.get().path.escapes_bytes else (ESCAPE, HEX)
    if old not in query:
        return query
    for token in reversed(list(scan(query, CRESCANDO))):
        is_call = token.text == old and query.startswith("(", token.end)
        is_for_elements = token.kind == "string" and token.value.startswith(f"$0 {old}/1")
        if is_call or is_for_elements:
            query = query[: token.start] + token.text.replace(old, new) + query[token.end :]
    return query
