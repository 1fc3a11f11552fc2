"""Splits SQL into tokens and statements by PostgreSQL's lexical rules."""

from __future__ import annotations

import re
import sys
from collections.abc import Iterator

from crescando.errors import PostgresError
from crescando.sql.tokens import Token

NAME_BYTES_MAX = 63

NUMBER = r"(?:[0-9]+(?:\.[0-9]*)?|\.[0-9]+)(?:[eE][-+]?[0-9]+)?"
STRING = r"'[^']*+(?:''[^']*+)*+'"
_LETTER = r"A-Za-z_\x80-\U0010ffff"
_ESCAPED = r"[eE]'[^'\\]*+(?:(?:''|\\.)[^'\\]*+)*+'"
_DOLLAR = rf"\$(?P<tag>(?:[{_LETTER}][{_LETTER}0-9]*)?)\$"
_TOKEN = re.compile(
    rf"""[ \t\n\r\f\v]*+(?:
    (?P<line>--[^\n\r]*) | (?P<block>/\*) | (?P<escaped>{_ESCAPED}) | (?P<prefixed>(?:[bBxX]|[uU]&)['"])
    | (?P<string>[nN]?{STRING}) | (?P<word>[{_LETTER}][{_LETTER}0-9$]*) | (?P<number>{NUMBER})
    | (?P<name>"[^"]*+(?:""[^"]*+)*+") | (?P<parameter>\$[0-9]+) | (?P<dollar>{_DOLLAR})
    | (?P<operator>(?:[+*<>=~!@\#%^&|`?]|-(?!-)|/(?!\*))++) | (?P<symbol>::|.) | \Z)""",
    re.VERBOSE | re.DOTALL,
)
_BOUNDARY = re.compile(
    rf"""(?:[^;'"$/\-eE]++|(?<![{_LETTER}0-9$]){_ESCAPED}|[eE]|{STRING}|"[^"]*+"|--[^\n\r]*+|-|/(?!\*)
    |(?<=[{_LETTER}0-9$])\$)*+(?:(?P<end>;|\Z)|(?P<block>/\*)|(?P<dollar>{_DOLLAR})|(?P<other>.))""",
    re.VERBOSE | re.DOTALL,
)
_COMMENT_MARK = re.compile(r"/\*|\*/")
_CONTINUATION = re.compile(rf"[ \t\f]*(?:--[^\n\r]*+)?[\n\r](?:\s|--[^\n\r]*+)*+({STRING})")
_ESCAPE = re.compile(
    rb"''|\\(?:([0-7]{1,3})|x([0-9a-fA-F]{1,2})|u([0-9a-fA-F]{4})|U([0-9a-fA-F]{8})|(.))", re.DOTALL
)
_CONTROLS = {b"b": b"\b", b"f": b"\f", b"n": b"\n", b"r": b"\r", b"t": b"\t"}
_LOWER = {code: code + 32 for code in range(ord("A"), ord("Z") + 1)}
_JUNK = re.compile(f"[{_LETTER}]")


def tokens(text: str) -> list[Token]:
    """Return the tokens of `text`, without comments. Raises `PostgresError` if a token is malformed."""
    return list(scan(text))


def scan(text: str, at: int = 0, stop: int = sys.maxsize) -> Iterator[Token]:
    """Yield the tokens of `text` between two offsets."""
    while (found := _TOKEN.match(text, at, stop)) and (kind := found.lastgroup):
        value, start, at = found[kind], found.start(kind), found.end()
        if kind == "word":
            value = _truncated(value.lower() if value.isascii() else value.translate(_LOWER))
        elif kind == "symbol":
            kind = "operator"
            if value in "'\"":
                raise _error("unterminated quoted " + ("string" if value == "'" else "identifier"), start)
        elif kind in ("number", "parameter"):
            if _JUNK.match(text, at):
                raise _error("trailing junk after numeric literal", start)
            value = value.removeprefix("$")
        elif kind == "operator":
            if len(value) > 1 and not set(value) & set("~!@#%^&|`?"):
                value = value.rstrip("+-") or value[0]
            at, value = start + len(value), "<>" if value == "!=" else value
        elif kind == "string":
            parts = [value.lstrip("nN")]
            while more := _CONTINUATION.match(text, at):
                parts.append(more[1])
                at = more.end()
            value = "".join(part[1:-1] for part in parts).replace("''", "'")
        elif kind == "name":
            kind, value = "quoted", _truncated(value[1:-1].replace('""', '"'))
            if not value:
                raise _error("zero-length delimited identifier", start)
        elif kind == "escaped":
            kind, value = "string", _unescaped(value[2:-1], start)
        elif kind == "dollar":
            end = text.find(value, at)
            if end < 0:
                raise _error("unterminated dollar-quoted string", start)
            kind, value, at = "string", text[at:end], end + len(value)
        elif kind == "prefixed":
            raise PostgresError(
                "0A000", f"literals that start with {value} are not supported", position=start + 1
            )
        else:
            if kind == "block" and (at := _comment_end(text, at)) < 0:
                raise _error("unterminated /* comment", start)
            continue
        yield Token(kind, text[start:at], start, value)


def split(text: str) -> list[str]:
    """Return the statements of `text` without their semicolons, omitting empty ones.

    A malformed token extends its statement to the end, so that translating it reports the error.
    """
    if ";" not in (text := text.rstrip("; \t\r\n")):
        return [text] if _has_token(text) else []
    statements, start, at = [], 0, 0
    while 0 <= at < len(text) and (found := _BOUNDARY.match(text, at)):
        at = found.end()
        if found["end"]:
            statements.append(text[start : at - 1])
            start = at
        elif found["block"]:
            at = _comment_end(text, at)
        elif found["dollar"]:
            end = text.find(found["dollar"], at)
            at = end if end < 0 else end + len(found["dollar"])
        elif found["other"] in ("'", '"'):
            break
    return [each.strip(" \t\r\n") for each in (*statements, text[start:]) if _has_token(each)]


def _has_token(text: str) -> bool:
    try:
        return text[:1].isalpha() or next(scan(text), None) is not None
    except PostgresError:
        return True


def _comment_end(text: str, at: int) -> int:
    """Return the end of the nested comment that is open at `at`, or -1."""
    depth = 1
    for mark in _COMMENT_MARK.finditer(text, at):
        depth += 1 if mark[0] == "/*" else -1
        if not depth:
            return mark.end()
    return -1


def _truncated(name: str) -> str:
    if len(name) <= NAME_BYTES_MAX // 4:
        return name
    return name.encode()[:NAME_BYTES_MAX].decode(errors="ignore")


def _unescaped(content: str, start: int) -> str:
    def replace(found: re.Match[bytes]) -> bytes:
        octal, byte, short, long, other = found.groups()
        if octal or byte:
            return bytes([int(octal, 8) & 0xFF if octal else int(byte, 16)])
        if short or long:
            return chr(int(short or long, 16)).encode(errors="surrogatepass")
        if other in (b"u", b"U"):
            raise PostgresError("22025", "invalid Unicode escape", position=start + 1)
        return _CONTROLS.get(other, other or b"'")

    try:
        value = _ESCAPE.sub(replace, content.encode()).decode(errors="surrogatepass")
        value = value.encode("utf-16", "surrogatepass").decode("utf-16")  # Joins surrogate pairs.
    except (ValueError, OverflowError):
        value = "\0"
    if "\0" in value:
        raise PostgresError("22021", 'invalid byte sequence for encoding "UTF8"', position=start + 1)
    return value


def _error(message: str, start: int) -> PostgresError:
    return PostgresError("42601", message, position=start + 1)
