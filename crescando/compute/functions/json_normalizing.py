"""Converts documents to the text form of ``jsonb``, all at once. `datatypes.json` specifies the results.

The documents are split into tokens, the fields of each object are sorted, and the tokens are joined again.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.distinct import factorise, stable_order
from crescando.compute.expressions.joining import (
    ByteSet,
    constant,
    escape_positions,
    joined,
    part_of,
    runs_of,
    strings_of,
    value_of,
)
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.json_outlines import are_valid
from crescando.compute.functions.vectors import is_small
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64, Mask
from crescando.compute.kernels.documents import DECLINED
from crescando.schema import DataType

_BACKSLASH, _QUOTE = ByteSet(b"\\"), ByteSet(b'"')
_PUNCTUATION, _SPACE = ByteSet(b"{}[],:"), ByteSet(b" \t\n\r")

_TOKEN_BYTES = 32
"""About the size of the arrays that describe a token."""


class Tokens(NamedTuple):
    """Brackets, keys and scalars, without commas and colons. `firsts` has the first byte of each."""

    slices: Slices
    firsts: I64
    is_key: Mask
    documents: I64

    def take(self, index: I64) -> Tokens:
        return Tokens(self.slices.take(index), self.firsts[index], self.is_key[index], self.documents[index])

    def are(self, first: bytes, second: bytes) -> Mask:
        found: Mask = (self.firsts == ord(first)) | (self.firsts == ord(second))
        return found

    def follow_commas(self) -> Mask:
        """Return which tokens have a comma before them."""
        follows_value = np.roll(~(self.is_key | self.are(b"{", b"[")), 1)
        found: Mask = follows_value & ~self.are(b"}", b"]") & (np.diff(self.documents, prepend=-1) == 0)
        return found


def are_normalized(strings: Sequence[str]) -> Mask:
    """Return which documents are known to have the text form of ``jsonb``."""
    return are_normal(part_of(StringArray.of(strings)))


def are_normal(documents: Slices, is_valid: Mask | None = None) -> Mask:
    """Like `are_normalized`. A caller that has parsed the documents passes which of them are valid."""
    found = are_valid(documents) if is_valid is None else is_valid.copy()
    if len(valid := found.nonzero()[0]):
        found[valid] = kernels.compiled("documents").are_normal(*documents.take(valid))
    return found


def normalized(value: Value) -> Incomplete | None:
    """Compute ``jsonb_input``."""
    if is_small(value) or not kernels.compiled("documents"):
        return None
    strings, index = strings_of(value)
    documents, is_declined = normal_forms(strings)
    return Incomplete(value_of(documents, DataType.STRING).take(index), is_declined[index])


def normal_forms(strings: StringArray) -> tuple[StringArray, Mask]:
    """Normalize documents. Decline invalid ones, and those with rare spellings of strings and numbers."""
    is_valid = are_valid(part_of(strings))
    if not is_valid.any():
        return strings, ~is_valid
    if not is_valid.all():
        strings = strings.take(np.arange(len(strings)), is_valid)
    if kernels.compiled("documents").are_normal(*part_of(strings)).all():
        return strings, ~is_valid
    tokens, is_declined = tokens_of(strings, is_sorted=True)
    return written(tokens, len(strings)), is_declined


def tokens_of(strings: StringArray, *, is_sorted: bool) -> tuple[Tokens, Mask]:
    """Split documents, and decline the same ones as `normal_forms`. Sorted fields are as in ``jsonb``."""
    is_declined = ~are_valid(part_of(strings))
    if is_declined.any():
        strings = strings.take(np.arange(len(strings)), ~is_declined)
    are_sorted = not is_sorted or kernels.compiled("documents").are_normal(*part_of(strings)).all()
    strings = _without_space(strings)
    tokens = _split(strings)
    is_declined[_with_rare_spellings(strings, tokens)] = True
    return tokens if are_sorted else _sorted_fields(tokens), is_declined


def _outside_of_strings(wanted: ByteSet, strings: StringArray) -> I64:
    """Return the positions of some bytes in valid documents, except those between quotes."""
    is_quote = _QUOTE.flags(strings.heap)
    is_quote[escape_positions(_BACKSLASH, strings.heap) + 1] = False
    is_wanted = wanted.flags(strings.heap) & ~np.logical_xor.accumulate(is_quote)
    claim(8 * int(np.count_nonzero(is_wanted)))
    return is_wanted.nonzero()[0]


def _without_space(strings: StringArray) -> StringArray:
    spaces = _outside_of_strings(_SPACE, strings)
    return StringArray(
        np.delete(strings.heap, spaces), strings.offsets - spaces.searchsorted(strings.offsets)
    )


def _split(strings: StringArray) -> Tokens:
    """Return the tokens of documents that have no space between them."""
    heap, marks = strings.heap, _outside_of_strings(_PUNCTUATION, strings)
    claim(_TOKEN_BYTES * len(marks))
    is_bound = np.zeros(len(heap) + 1, np.bool_)
    is_bound[marks] = is_bound[marks + 1] = is_bound[strings.offsets] = True
    bounds = is_bound.nonzero()[0]
    firsts = heap[bounds[:-1]].astype(np.int64)
    is_colon = firsts == ord(":")
    documents = np.arange(len(strings)).repeat(np.diff(bounds.searchsorted(strings.offsets)))
    tokens = Tokens(Slices(heap, bounds[:-1], np.diff(bounds)), firsts, np.roll(is_colon, -1), documents)
    return tokens.take((~is_colon & (firsts != ord(","))).nonzero()[0])


def _with_rare_spellings(strings: StringArray, tokens: Tokens) -> I64:
    """Return the documents in which a token must be rewritten, or a key must be decoded to sort it."""
    escapes = escape_positions(_BACKSLASH, strings.heap)
    escaped, owners = strings.heap[escapes + 1], tokens.slices.starts.searchsorted(escapes, "right") - 1
    is_rare = (escaped == ord("u")) | (escaped == ord("/")) | tokens.is_key[owners]
    numbers = tokens.take(((tokens.firsts >= ord("-")) & (tokens.firsts <= ord("9"))).nonzero()[0])
    _, lengths = kernels.compiled("documents").as_strings(*numbers.slices, True)
    return np.concatenate([tokens.documents[owners[is_rare]], numbers.documents[lengths == DECLINED]])


def _sorted_fields(tokens: Tokens) -> Tokens:
    """Sort the fields of each object by the length and bytes of their keys. Of equal keys, keep the last."""
    if not tokens.is_key.any():
        return tokens
    keys, sizes, objects = _fields(tokens)
    names = tokens.slices.take(keys)
    ranks = value_of(joined([names], len(keys)), DataType.STRING).keys().astype(np.int64)
    _, places = factorise([objects, names.lengths, ranks])
    order = stable_order(places, len(keys))
    if len(replaced := order[:-1][places[order[1:]] == places[order[:-1]]]):
        is_dropped = _spread(np.ones(len(replaced), np.int64), keys[replaced], sizes[replaced], tokens) > 0
        return _sorted_fields(tokens.take((~is_dropped).nonzero()[0]))
    # A field moves by the change in the size of the fields before it, and all its tokens move with it.
    moves = np.empty(len(keys), np.int64)
    moves[order] = sizes[order].cumsum() - sizes[order]
    moves -= sizes.cumsum() - sizes
    sources = np.arange(len(tokens.firsts))
    permutation = np.empty_like(sources)
    permutation[sources + _spread(moves, keys, sizes, tokens)] = sources
    return tokens.take(permutation)


def _fields(tokens: Tokens) -> tuple[I64, I64, I64]:
    """Return the key of each field, its number of tokens, and its object, in the order of objects."""
    is_closer = tokens.firsts == ord("}")
    depths = (tokens.firsts == ord("{")).cumsum() - is_closer.cumsum() + is_closer
    bounds = (tokens.is_key | is_closer).nonzero()[0]
    bounds = bounds[stable_order(depths[bounds], int(depths.max()) + 1)]
    fields = tokens.is_key[bounds].nonzero()[0]
    return bounds[fields], bounds[fields + 1] - bounds[fields], is_closer[bounds].cumsum()[fields]


def _spread(numbers: I64, starts: I64, sizes: I64, tokens: Tokens) -> I64:
    """Return for each token the sum of the numbers of the fields that contain it."""
    steps = np.zeros(len(tokens.firsts), np.int64)
    steps[starts] = numbers
    steps[starts + sizes] -= numbers  # No two fields end at one token, since each object has its closer.
    return steps.cumsum()


def written(tokens: Tokens, n_documents: int, space: bytes = b" ") -> StringArray:
    """Join tokens into documents, with some space after each comma and colon."""
    commas, colons = constant(b"," + space).only(tokens.follow_commas()), constant(b":" + space)
    strings = joined([commas, tokens.slices, colons.only(tokens.is_key)], len(tokens.firsts))
    return runs_of(strings, np.bincount(tokens.documents, minlength=n_documents))
