"""Recognises BEGIN, COMMIT and ROLLBACK."""

from __future__ import annotations

import re

from crescando.client.sql.tokens import Scanner
from crescando.errors import NotSupportedError

_START = re.compile(r"\s*(begin|start|commit|end|rollback|abort|--|/\*)", re.IGNORECASE)
_VERBS = {
    "begin": "begin",
    "start": "begin",
    "commit": "commit",
    "end": "commit",
    "rollback": "rollback",
    "abort": "rollback",
}
_OPTIONS = {"begin": re.compile(r"( work| transaction)?( isolation level serializable)?")}
_NOISE = re.compile(r"( work| transaction)?")


def control_verb(text: str) -> str | None:
    """Return ``begin``, ``commit`` or ``rollback`` if the statement is one of them."""
    if not (isinstance(text, str) and _START.match(text)):
        return None
    first, *others = Scanner(text).tokens
    verb = _VERBS.get(first.text.lower())
    rest = "".join(f" {token.text.lower()}" for token in others[:-1])
    if verb is not None and not _OPTIONS.get(verb, _NOISE).fullmatch(rest):
        raise NotSupportedError(
            f"options of {first.text.upper()} are not supported; use BEGIN, COMMIT or ROLLBACK alone",
            text,
            others[0].start,
        )
    return verb
