"""Rewrites the patterns of SIMILAR TO as regular expressions."""

from crescando.catalog.datatypes.registry import DataError
from crescando.compute.regex import syntax

_REWRITTEN = {"%": ".*", "_": ".", "(": "(?:", "\\": "\\\\", ".": r"\.", "^": r"\^", "$": r"\$"}


def rewritten(pattern: str, escape: str) -> str:
    """Return an anchored expression, whose only group is the part between escaped double quotes."""
    if len(escape) > 1:
        raise DataError("22025", "invalid escape string")
    if len(pattern) > syntax.SIZE_MAX:
        raise syntax.too_complex()
    parts, separators = ["^(?:"], ["){1,1}(?:", "){1,1}?("]
    characters, depth, opened = iter(pattern), 0, 0
    for character in characters:
        if character == escape:
            escaped = next(characters, "")
            if escaped != '"' or depth:
                parts.append(escaped and "\\" + escaped)
            elif separators:
                parts.append(separators.pop())
            else:
                raise DataError("2200C", "a SIMILAR pattern can have at most two escaped double quotes")
        elif depth:
            is_first = parts[opened : opened + 2] in ([], ["^"])
            depth += (character == "[") - (character == "]" and not is_first)
            parts.append(character.replace("\\", "\\\\"))
        else:
            parts.append(_REWRITTEN.get(character, character))
            depth, opened = int(character == "["), len(parts)
    return "".join(parts) + ")$"
