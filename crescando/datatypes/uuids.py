"""The forms of ``uuid``, which the store holds as a string."""

from __future__ import annotations

import re

from crescando.datatypes.registry import DataError

_UUID = re.compile(r"(\{)?((?:[0-9a-fA-F]{4}-?){7}[0-9a-fA-F]{4})(?(1)\})")


def normalized(string: str) -> str:
    """Validate a UUID and return its standard form."""
    found = _UUID.fullmatch(string)
    if not found:
        raise DataError("22P02", f'invalid input syntax for type uuid: "{string:.100}"')
    digits = found[2].replace("-", "").lower()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"
