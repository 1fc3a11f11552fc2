"""Splits the lists in the strings of the table API, without importing the parser."""

import re
from collections.abc import Iterator

from crescando.errors import PredicateError

_DELIMITERS = re.compile(r"""'[^']*'|"[^"]*"|`[^`]*`|[][(),]""")


def split_list(text: str) -> Iterator[tuple[int, str]]:
    """Yield the offset and the text of each item between the commas outside quotes and brackets."""
    depth = start = 0
    for found in _DELIMITERS.finditer(text):
        depth += (found[0] in "([") - (found[0] in ")]")
        if found[0] == "," and depth == 0:
            if not text[start : found.start()].strip() or not text[found.end() :].strip():
                raise PredicateError("the list has an extra comma", text, found.start())
            yield start, text[start : found.start()]
            start = found.end()
    yield start, text[start:]
