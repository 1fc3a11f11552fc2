"""The vectorised functions that list the members of documents, or test them for keys and containment.

They need the compiled kernels, and return None without them.
"""

from collections.abc import Callable
from functools import partial
from typing import Any, NamedTuple

import numpy as np

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.arrays import array_type
from crescando.catalog.datatypes.registry import DataError
from crescando.compute import kernels
from crescando.compute.expressions.joining import run_sums, value_of
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.array_vectors import arrays_of
from crescando.compute.functions.json_outlines import parsed
from crescando.compute.functions.json_vectors import Documents, copied, member_of, unquoted
from crescando.compute.functions.vectors import constant_of, is_small
from crescando.compute.guard import claim
from crescando.compute.kernels.base import I64, Mask
from crescando.compute.kernels.documents import DECLINED, MARK_BYTES
from crescando.schema import DataType

_KEYS_MAX = 32
"""Each key of a list or a pattern costs one pass over the documents."""

_PATTERN_BYTES_MAX = 1 << 10

COMPARISONS_MAX = 1_000_000
"""The steps of a containment test beyond one per character. Only arrays can take quadratic time."""

_MEMBER_BYTES = 32


class Members(NamedTuple):
    """The keys and the values of consecutive documents, each of which has one of `counts`."""

    counts: I64
    keys: Slices
    values: Slices


def has_kernels() -> bool:
    """Return whether `members_of` can be called."""
    return bool(kernels.compiled("documents") and kernels.compiled("document_members"))


def members_of(documents: Slices, outlines: Slices) -> Members:
    """Return the members of valid documents."""
    claim(_MEMBER_BYTES * int(outlines.lengths.clip(0).sum()) // MARK_BYTES)
    counts, *slices = kernels.compiled("document_members").listed(*documents, *outlines)
    return Members(counts, Slices(documents.heap, *slices[:2]), Slices(documents.heap, *slices[2:]))


def _as_arrays(opener: str, pick: Callable[[Members], Slices], value: Value) -> Incomplete | None:
    if is_small(value) or not has_kernels():
        return None
    documents = Documents(value)
    documents.check()
    documents.decline(documents.openers != ord(opener))
    members = members_of(documents.slices, documents.outlines)
    parts = pick(members)
    elements = value_of(copied(parts), DataType.STRING)
    elements.valid = None if (is_present := parts.lengths >= 0).all() else is_present
    arrays, is_too_large = arrays_of(elements, members.counts, array_type(DataType.STRING))
    documents.decline(is_too_large | (run_sums(parts.lengths == DECLINED, members.counts) > 0))
    return documents.result(arrays)


def keys(value: Value) -> Incomplete | None:
    """Compute ``json_keys``."""
    return _as_arrays("{", lambda members: members.keys, value)


def values(opener: str, value: Value, as_text: Value) -> Incomplete | None:
    """Compute ``json_values`` or ``json_elements``."""
    if (is_text := constant_of(as_text)) is None:
        return None
    return _as_arrays(opener, lambda x: unquoted(x.values, is_jsonb=False) if is_text else x.values, value)


def has_keys(combine: np.ufunc, value: Value, wanted: Value) -> Incomplete | None:
    """Return whether objects have any or all of some keys."""
    names = [each for each in constant_of(wanted) or () if each is not None]
    if is_small(value) or not has_kernels() or not 0 < len(names) <= _KEYS_MAX:
        return None
    documents = Documents(value)
    documents.check()
    documents.decline(documents.openers != ord("{"))
    found = [member_of(documents.slices, documents.outlines, each).lengths >= 0 for each in names]
    return documents.result(Value(DataType.BOOL, combine.reduce(found)))


def containing(container: Value, pattern: Value) -> Incomplete | None:
    """Compute ``jsonb_contains``, if one argument is a constant object or array."""
    if is_small(container, pattern) or not has_kernels():
        return None
    if (written := constant_of(pattern)) is not None:
        return _tested(_include, container, written)
    return None if (written := constant_of(container)) is None else _tested(_are_within, pattern, written)


def _tested(test: Callable[[Slices, Any, Slices], Mask], value: Value, written: str) -> Incomplete | None:
    try:
        tree = json.tree_of(written) if len(written) <= _PATTERN_BYTES_MAX else None
    except DataError:
        return None
    if not isinstance(tree, dict | list):
        return None
    documents = Documents(value)
    documents.check_normal()
    if "[" in written:
        documents.decline(documents.slices.lengths > COMPARISONS_MAX // len(written))
    if test is _are_within:  # Only at the top level does an array contain a scalar.
        documents.decline((documents.openers != ord("{")) & (documents.openers != ord("[")))
    return documents.result(Value(DataType.BOOL, test(documents.slices, tree, documents.outlines)))


def _include(parts: Slices, pattern: Any, outlines: Slices | None = None) -> Mask:
    """Return which values in the text form of ``jsonb`` contain a tree."""
    if not isinstance(pattern, dict | list):
        scalar = np.frombuffer(json.canonical(json.written(pattern)).encode(), np.uint8)
        are_equal: Mask = kernels.compiled("document_members").equal_scalars(*parts, scalar)
        return are_equal
    found: Mask = (parts.lengths > 0) & (parts.bytes_at(0) == ord("{" if type(pattern) is dict else "["))
    if not (pattern and found.any()):
        return found
    parts = parts._replace(lengths=np.where(found, parts.lengths, DECLINED))
    outlines = parsed(parts) if outlines is None else outlines
    if isinstance(pattern, dict):
        member = partial(member_of, parts, outlines)
        for key, wanted in pattern.items():
            found &= _include(member(key), wanted)
    else:
        counts, _, elements = members_of(parts, outlines)
        for wanted in pattern:
            found &= run_sums(_include(elements, wanted), counts) > 0
    return found


def _are_within(parts: Slices, container: Any, outlines: Slices | None = None) -> Mask:
    """Return which values in the text form of ``jsonb`` a tree contains."""
    if not isinstance(container, dict | list):
        return _include(parts, container)
    if not (found := _include(parts, type(container)())).any():
        return found
    parts = parts._replace(lengths=np.where(found, parts.lengths, DECLINED))
    outlines = parsed(parts) if outlines is None else outlines
    counts, _, elements = members_of(parts, outlines)
    if isinstance(container, dict):
        for key, each in container.items():
            counts = counts - _are_within(member_of(parts, outlines, key), each)
    elif container:
        counts = counts - run_sums(
            np.logical_or.reduce([_are_within(elements, x) for x in container]), counts
        )
    found &= counts == 0
    return found
