"""Decoding of files that must be UTF-8, such as SQL scripts."""

import re

from crescando.errors import SpecError

UNMARKED_UTF16 = re.compile(rb"[^\n\0]*\n?\0")
"""A NUL in or directly after the first line. ASCII saved as UTF-16 is otherwise valid UTF-8."""


def utf8_text(data: bytes, what: str) -> str:
    """Decode the content of a file. Raise `SpecError`, which names it as `what`, unless it is UTF-8."""
    try:
        text = data.decode("utf-8-sig")
    except UnicodeDecodeError as error:
        line = 1 + error.object.count(b"\n", 0, error.start)
        raise SpecError(f"{what} is not valid UTF-8 on line {line}; save it as UTF-8") from None
    if UNMARKED_UTF16.match(data):
        raise SpecError(f"{what} has a NUL byte on line 1, as in UTF-16; save it as UTF-8")
    return text
