"""The forms of ``uuid``, which the store holds as a string."""

import re

import numpy as np
from numpy.typing import NDArray

from crescando.catalog.datatypes.registry import DataError

LENGTH = 36
STANDARD = re.compile(r"[0-9a-f]{8}(?:-[0-9a-f]{4}){3}-[0-9a-f]{12}")

_NIL = b"00000000-0000-0000-0000-000000000000"
_DIGITS_TO_ZERO = bytes.maketrans(b"123456789abcdef", b"0" * 15)
_UUID = re.compile(r"(\{)?((?:[0-9a-fA-F]{4}-?){7}[0-9a-fA-F]{4})(?(1)\})")


def are_standard(data: bytes) -> NDArray[np.bool_]:
    """Return which of some concatenated strings of `LENGTH` bytes match `STANDARD`."""
    return np.asarray(np.frombuffer(data.translate(_DIGITS_TO_ZERO), f"S{LENGTH}") == _NIL)


def normalized(string: str) -> str:
    """Validate a UUID and return its standard form."""
    found = _UUID.fullmatch(string)
    if not found:
        raise DataError("22P02", f'invalid input syntax for type uuid: "{string:.100}"')
    digits = found[2].replace("-", "").lower()
    return f"{digits[:8]}-{digits[8:12]}-{digits[12:16]}-{digits[16:20]}-{digits[20:]}"
