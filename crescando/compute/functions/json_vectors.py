"""The vectorised forms of `json_access`, for constant keys and paths.

They need the compiled kernels, and return None without them.
"""

import re
from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.expressions.joining import ByteSet, escape_positions, run_sums, value_of
from crescando.compute.expressions.slices import Incomplete, Slices, distinct_slices
from crescando.compute.expressions.values import Value, interned
from crescando.compute.functions.json_normalizing import are_normal, normal_forms, normalized
from crescando.compute.functions.json_outlines import outlines_of, parsed
from crescando.compute.functions.vectors import cached, constant_of, is_small
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64, Mask
from crescando.compute.kernels.documents import DECLINED, MARK_BYTES
from crescando.compute.kernels.strings import gather_slices
from crescando.schema import DataType

TYPES = {"{": "object", "[": "array", '"': "string", "t": "boolean", "f": "boolean", "n": "null"}
"""By the first character of a value that is not a number."""

_TYPE_NAMES = StringArray.of(TYPES.get(chr(code), "number") for code in range(256))

_NO_KEY = b"\xff"
"""UTF-8 never has this byte."""

_NO_INDEX = 1 << 62

_BACKSLASH = ByteSet(b"\\")
_ESCAPED = np.frombuffer(bytes.maketrans(b"bfnrt", b"\b\f\n\r\t"), np.uint8)
"""The byte that each one stands for after a backslash."""


def index_of(step: str) -> int | None:
    """Return the array index that a step of a path denotes, if any."""
    found = re.fullmatch(r"\s*+([-+]?)(?=\d)0*+(\d{0,10})", step, re.ASCII)
    return index if found and -(1 << 31) <= (index := int(f"{found[1]}0{found[2]}")) < 1 << 31 else None


class _Step(NamedTuple):
    key: str | None = None
    position: int | None = None


class Documents:
    """The distinct documents of a value, of which `descend` selects a part.

    Attributes
    ----------
    slices : Slices
        The selected parts, with the special lengths of `kernels.documents`.
    openers : ndarray
        The first byte of each document.
    outlines : Slices
        Those of the whole documents.
    """

    def __init__(self, value: Value) -> None:
        value = value.listed()
        self.slices, self._index = distinct_slices(value)
        self.openers = self.slices.bytes_at(0)
        codes = np.empty(len(self.openers), np.int64)
        codes[self._index] = value.data
        self._distinct = Value(value.type, codes, dictionary=value.dictionary)
        self.outlines = outlines_of(self._distinct)

    def descend(self, steps: Sequence[_Step]) -> None:
        for depth, step in enumerate(steps):
            self.slices = member_of(self.slices, parsed(self.slices) if depth else self.outlines, *step)

    def check(self) -> I64:
        """Decline the documents that are invalid or start with a space; return the numbers of members."""
        sizes = self.outlines.lengths
        self.decline((sizes == DECLINED) | (self.openers <= ord(" ")))
        return np.maximum(sizes // MARK_BYTES - 1, 0)

    def check_normal(self) -> None:
        """Decline the documents that are not known to have the text form of ``jsonb``."""
        self.decline(~cached("jsonb form", self._normal_flags, [self._distinct], DataType.BOOL).data)

    def _normal_flags(self, values: Sequence[Value]) -> Value:
        codes = values[0].data
        is_valid = self.outlines.lengths[self._distinct.data.searchsorted(codes)] != DECLINED
        return Value(DataType.BOOL, are_normal(Slices(*values[0].get_dictionary().slices(codes)), is_valid))

    def decline(self, where: Mask) -> None:
        self.slices.lengths[where] = DECLINED

    def result(self, value: Value) -> Incomplete:
        """Return a value per document as a value per row."""
        return Incomplete(value.take(self._index), (self.slices.lengths == DECLINED)[self._index])

    def unchanged(self) -> Incomplete:
        """Return the documents in their dictionary, for which their outlines are cached."""
        return self.result(self._distinct)

    def strings(self) -> Incomplete:
        found = value_of(copied(self.slices), DataType.STRING)
        return self.result(found.masked(self.slices.lengths >= 0, None))


def member_of(documents: Slices, outlines: Slices, key: str | None, position: int | None = None) -> Slices:
    """Return the last field with a key of each object, or the element at a position of each array."""
    name = np.frombuffer(_NO_KEY if key is None else key.encode(), np.uint8)
    index = _NO_INDEX if position is None else position
    return Slices(documents.heap, *kernels.compiled("documents").members(*documents, *outlines, name, index))


def unquoted(parts: Slices, *, is_jsonb: bool) -> Slices:
    """Convert values to ``text``. The kernel leaves those that are not slices of their documents."""
    found = Slices(parts.heap, *kernels.compiled("documents").as_strings(*parts, is_jsonb))
    if not (is_left := (found.lengths == DECLINED) & (parts.lengths > 0)).any():
        return found
    firsts, contents = parts.bytes_at(0), Slices(parts.heap, parts.starts + 1, parts.lengths - 2)
    found = _rewritten(found, contents, is_left & (firsts == ord('"')), _unescaped)
    return _rewritten(found, parts, is_left & ((firsts == ord("{")) | (firsts == ord("["))), normal_forms)


def _rewritten(
    found: Slices, parts: Slices, where: Mask, convert: Callable[[StringArray], tuple[StringArray, Mask]]
) -> Slices:
    if not len(rows := where.nonzero()[0]):
        return found
    (new, is_declined), kept = convert(copied(parts.take(rows))), copied(found)
    starts, lengths = kept.starts, found.lengths
    starts[rows], lengths[rows] = new.starts + len(kept.heap), np.where(is_declined, DECLINED, new.lengths)
    return Slices(np.concatenate([kept.heap, new.heap]), starts, lengths)


def copied(parts: Slices) -> StringArray:
    """Return the parts, with empty strings for the special lengths."""
    is_present = parts.lengths >= 0
    offsets = offsets_of(lengths := parts.lengths * is_present)
    claim(offsets.item(-1))
    return StringArray(
        kernels.selected(gather_slices)(parts.heap, parts.starts * is_present, lengths), offsets
    )


def _unescaped(strings: StringArray) -> tuple[StringArray, Mask]:
    """Decode the contents of valid strings, and decline those with the escape of a code point."""
    heap, escapes = strings.heap.copy(), escape_positions(_BACKSLASH, strings.heap)
    before, operands = escapes.searchsorted(strings.offsets), heap[escapes + 1]
    heap[escapes + 1] = _ESCAPED[operands]
    is_declined = run_sums(operands == ord("u"), np.diff(before)) > 0
    return StringArray(np.delete(heap, escapes), strings.offsets - before), is_declined


def checked(value: Value) -> Incomplete | None:
    """Compute ``json_input``."""
    if not kernels.compiled("documents"):
        return None
    documents = Documents(value)
    documents.decline(documents.outlines.lengths == DECLINED)
    return documents.unchanged()


def as_jsonb(value: Value) -> Incomplete | None:
    """Compute ``jsonb_input``. Its argument is usually a stored column of normal documents."""
    if is_small(value) or not kernels.compiled("documents"):
        return None
    documents = Documents(value)
    documents.check_normal()
    found = documents.unchanged()
    return normalized(value) if (found.is_declined & value.known()).any() else found


def _steps(selector: Any) -> list[_Step]:
    """Return the steps of a key, index or path; none if it is NULL or has a NULL."""
    if isinstance(selector, str):
        return [_Step(key=selector)]
    if isinstance(selector, int):
        return [_Step(position=selector)]
    if selector is None or None in selector:
        return []
    return [_Step(each, index_of(each)) for each in selector]


def _members(value: Value, selector: Value, *, as_text: bool, is_jsonb: bool) -> Documents | None:
    if not kernels.compiled("documents") or not (steps := _steps(constant_of(selector))):
        return None
    documents = Documents(value)
    if selector.type.is_integer:  # A scalar of jsonb counts as an array.
        documents.decline((documents.openers != ord("[")) & (documents.openers != ord("{")))
    documents.descend(steps)
    if as_text:
        documents.slices = unquoted(documents.slices, is_jsonb=is_jsonb)
    return documents


def extracted(
    value: Value, selector: Value, *, as_text: bool = False, is_jsonb: bool = False
) -> Incomplete | None:
    """Return the member that a key, index or path selects."""
    documents = _members(value, selector, as_text=as_text, is_jsonb=is_jsonb)
    return None if documents is None else documents.strings()


def has_key(value: Value, key: Value) -> Incomplete | None:
    """Return whether objects have a key."""
    if not kernels.compiled("documents") or not (steps := _steps(constant_of(key))):
        return None
    documents = Documents(value)
    documents.decline(documents.openers != ord("{"))
    documents.descend(steps)
    return documents.result(Value(DataType.BOOL, documents.slices.lengths >= 0))


def array_lengths(value: Value) -> Incomplete | None:
    """Return the lengths of arrays."""
    if not kernels.compiled("documents"):
        return None
    documents = Documents(value)
    documents.decline(documents.openers != ord("["))
    return documents.result(Value(DataType.INT64, documents.check()))


def type_names(value: Value) -> Incomplete | None:
    """Return the names of the documents' types."""
    if not kernels.compiled("documents"):
        return None
    documents = Documents(value)
    documents.check()
    dictionary, codes = interned(_TYPE_NAMES, DataType.STRING)
    return documents.result(Value(DataType.STRING, codes[documents.openers], dictionary=dictionary))


def numbers(value: Value, kind: Value) -> Incomplete | None:
    """Return the text form of documents that must be numbers."""
    if not kernels.compiled("documents") or constant_of(kind) != "number":
        return None
    documents = Documents(value)
    documents.check()
    documents.decline(np.isin(documents.openers, list(map(ord, TYPES))))
    documents.slices = unquoted(documents.slices, is_jsonb=True)
    return documents.strings()
