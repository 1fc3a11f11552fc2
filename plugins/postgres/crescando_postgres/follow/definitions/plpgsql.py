"""Turn a PL/pgSQL body that is one ``RETURN`` into a query."""

from crescando.errors import StatementError
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexer import scan


def returned_query(body: str, *, returns_set: bool) -> str | None:
    """Return the query, or None if the body has anything else, such as a variable or an exception handler."""
    try:
        tokens = list(scan(body, POSTGRES))
    except StatementError:
        return None
    words = [each.text.lower() for each in tokens]
    first = 3 if words[:1] == ["<<"] else 0  # A label.
    first += words[first : first + 1] == ["declare"]
    if words[first : first + 2] != ["begin", "return"] or ";" not in words:
        return None
    first, last = first + 2, words.index(";")
    if words[last + 1 :] not in (["end"], ["end", ";"], ["end", words[1]], ["end", words[1], ";"]):
        return None
    keyword = words[first] if returns_set else ""
    first += returns_set
    if first >= last:
        return None
    returned = body[tokens[first].start : tokens[last - 1].end]
    forms = {"": f"SELECT {returned}", "next": f"SELECT (SELECT {returned})", "query": returned}
    return forms.get(keyword)
