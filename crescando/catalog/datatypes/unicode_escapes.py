"""The escapes of ``U&'...'`` and `unistr`."""

import re

from crescando.catalog.datatypes.registry import DataError

_HEX = "[0-9A-Fa-f]"


def decoded(string: str, escape: str = "\\", *, has_letters: bool = False) -> str:
    """Resolve the escapes. With `has_letters`, a code point can also follow ``u`` or ``U``."""

    def character(found: re.Match[str]) -> str:
        if found[1] == escape:
            return escape
        if not found[1]:
            raise DataError("42601", "invalid Unicode escape")
        if not 0 < (code := int(found[1].lstrip("+uU"), 16)) <= 0x10FFFF:
            raise DataError("22023" if has_letters else "42601", f"invalid Unicode code point: {code:04X}")
        return chr(code)

    mark, letters = re.escape(escape), f"u{_HEX}{{4}}|U{_HEX}{{8}}|" * has_letters
    resolved = re.sub(rf"{mark}({mark}|{_HEX}{{4}}|\+{_HEX}{{6}}|{letters})", character, string)
    try:
        return resolved.encode("utf-16", "surrogatepass").decode("utf-16")
    except UnicodeError:
        raise DataError("42601", "invalid Unicode surrogate pair") from None
