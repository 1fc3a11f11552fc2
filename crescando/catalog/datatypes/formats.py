"""The symbols and names with which a locale writes numbers and dates.

They are passed to functions as a constant, so no result depends on a host's libraries.
"""

from functools import lru_cache

import msgspec
from msgspec import Struct

from crescando.catalog.datatypes.registry import DataError


class Formats(Struct, frozen=True, omit_defaults=True):
    """The defaults are those of the locale C.

    Attributes
    ----------
    currency, point, separator : str
        What the keys L, D and G of a number format stand for.
    lone_separator : str
        G in a format without D. It differs only if the locale has no separator of its own.
    names : tuple
        Pairs of a key such as ``Mon`` and its words after the prefix TM, unless they are the English ones.
    """

    currency: str = " "
    point: str = "."
    separator: str = ","
    lone_separator: str = ","
    names: tuple[tuple[str, tuple[str, ...]], ...] = ()

    def encode(self) -> str:
        """Return the constant."""
        return msgspec.json.encode(self).decode()


PLAIN = Formats()


@lru_cache(maxsize=64)
def formats_of(constant: str) -> Formats:
    """Invert `Formats.encode`, or raise `DataError`."""
    try:
        return msgspec.json.decode(constant, type=Formats)
    except msgspec.DecodeError, ValueError, RecursionError:
        raise DataError("22023", "the formats of a locale are invalid") from None
