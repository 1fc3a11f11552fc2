"""`Printed`, a vector of numbers as strings, and the functions that need no dictionary for it.

Such strings are mostly distinct, as in ``md5(id::text)``, so hashing them would cost more than each function.
"""

from collections.abc import Callable
from functools import partial
from typing import TYPE_CHECKING, Any

import numpy as np

from crescando.common.lazy import lazy_import
from crescando.compute import kernels
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.expressions.distinct import factorise
from crescando.compute.expressions.patterns import LikeAutomata
from crescando.compute.expressions.slices import Slices
from crescando.compute.expressions.values import Value, interned
from crescando.compute.kernels.base import I64
from crescando.compute.kernels.digits import add_affixes, md5_digits, print_integers, read_hex
from crescando.compute.kernels.strings import gather_slices
from crescando.schema import DataType

if TYPE_CHECKING:
    from crescando.catalog.datatypes.collations import collation_named
else:
    lazy_import(globals(), "crescando.catalog.datatypes.collations", "collation_named")

_BYTES_MAX = 128
"""Longer strings get a dictionary."""


class Printed(Value):
    """Short ASCII strings, and each row's `index` among them. `data` and `dictionary` are computed on use."""

    __slots__ = ("index", "slices")

    def __init__(self, slices: Slices, index: I64) -> None:
        self.type, self.valid, self.error = DataType.STRING, None, None
        self.slices, self.index = slices, index

    def __getattr__(self, name: str) -> Any:
        if name not in ("data", "dictionary"):
            raise AttributeError(name)
        strings = StringArray(kernels.selected(gather_slices)(*self.slices), offsets_of(self.slices.lengths))
        dictionary, codes = interned(strings, self.type)
        self.dictionary, self.data = dictionary, codes[self.index]
        return getattr(self, name)


def of_integers(value: Value) -> Printed:
    """Cast integers to strings."""
    rows, index = factorise([numbers := value.data.astype(np.int64, copy=False)])
    found = Printed(Slices(*kernels.selected(print_integers)(numbers[rows])), index)
    found.valid, found.error = value.valid, value.error
    return found


def applied(op: str, values: list[Value]) -> Value | None:
    """Compute one of `OPERATORS` if its arguments are a `Printed` and constants, without NULLs and errors."""
    if list(map(type, values)).count(Printed) != 1:
        return None
    arguments = [each if isinstance(each, Printed) else _constant(each) for each in values]
    if any(each is None for each in arguments) or not (op == "concat" or isinstance(values[0], Printed)):
        return None
    return OPERATORS[op](*arguments)


def _constant(value: Value) -> str | None:
    if value.type is not DataType.STRING or len(value.data) != 1:
        return None
    (string,) = value.get_dictionary().decode(value.data)
    return str(string) if string.isascii() else None


def _change_case(first_letter: str, x: Printed) -> Printed:
    heap = x.slices.heap
    if heap.max() >= ord(first_letter):
        heap = heap ^ (heap - np.uint8(ord(first_letter)) < 26).view(np.uint8) * np.uint8(0x20)
    return Printed(x.slices._replace(heap=heap), x.index)


def _change_case_by_collation(first_letter: str, x: Printed, name: str) -> Printed | None:
    collation = collation_named(name)
    return None if collation is None or collation.is_turkic else _change_case(first_letter, x)


def _md5(x: Printed) -> Printed:
    digits = kernels.selected(md5_digits)(*x.slices)
    return Printed(Slices(digits, np.arange(0, len(digits), 32), np.full(len(digits) // 32, 32)), x.index)


def _concatenate(left: Any, right: Any) -> Printed | None:
    prefix, x, suffix = (left, right, "") if isinstance(right, Printed) else ("", left, right)
    if len(prefix) + x.slices.lengths.max() + len(suffix) > _BYTES_MAX:
        return None
    affixes = (np.frombuffer(each.encode(), np.uint8) for each in (prefix, suffix))
    return Printed(Slices(*kernels.selected(add_affixes)(*x.slices, *affixes)), x.index)


def _like(x: Printed, pattern: str, escape: str = "") -> Value | None:
    if len(escape) > 1 or (escape and escape in pattern) or not LikeAutomata.fit(pattern):
        return None
    automata = LikeAutomata([pattern])
    return Value(DataType.BOOL, automata.matches(automata.on_slices(*x.slices), 0)[x.index])


def _ilike(x: Printed, pattern: str, escape: str = "") -> Value | None:
    return _like(_change_case("A", x), pattern.lower(), escape.lower())


def _leading_bits(x: Printed) -> Value | None:
    bits, is_read = kernels.selected(read_hex)(*x.slices)
    return Value(DataType.INT64, bits[x.index]) if is_read.all() else None


OPERATORS: dict[str, Callable[..., Value | None]] = {
    "upper": partial(_change_case, "a"),
    "lower": partial(_change_case, "A"),
    "collated_upper": partial(_change_case_by_collation, "a"),
    "collated_lower": partial(_change_case_by_collation, "A"),
    "md5": _md5,
    "concat": _concatenate,
    "like": _like,
    "ilike": _ilike,
    "leading_bits": _leading_bits,
}
