"""Rules out the documents that cannot contain a pattern, without parsing them.

A document without a backslash has only one spelling for each string, key and literal. If it contains
``{"plan": "pro", "seats": 5}``, its text therefore has the *needles* ``"pro"``, ``"plan"`` and ``"seats"``.
"""

from collections.abc import Iterator
from functools import lru_cache
from typing import Any

import numpy as np

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute import kernels
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.expressions.work import KERNEL_BYTES_PER_CALL, WORK
from crescando.compute.functions.json_parts import containing, has_kernels
from crescando.compute.functions.vectors import constant_of, is_small
from crescando.schema import DataType

_PATTERN_LENGTH_MAX, _NEEDLES_MAX = 1_024, 3
"""A longer pattern has no needles. Both limits are part of the meaning of ``jsonb_includes``."""


def _nodes(tree: Any) -> Iterator[Any]:
    """Yield the scalars of a tree, and the keys of each object after its values."""
    if isinstance(tree, list):
        for each in tree:
            yield from _nodes(each)
    elif isinstance(tree, dict):
        for each in tree.values():
            yield from _nodes(each)
        yield from tree
    else:
        yield tree


@lru_cache(maxsize=16)
def _needles(pattern: str) -> list[str]:
    try:
        nodes = _nodes(json.tree_of(pattern))
    except DataError:
        return []
    spellings = (json.written(x) for x in nodes if x is None or isinstance(x, str | bool))
    return [each for each in spellings if "\\" not in each][:_NEEDLES_MAX]


def is_ruled_out(document: str, pattern: str) -> bool:
    """Return whether a document lacks one of the needles of a pattern."""
    needles = _needles(pattern) if len(pattern) <= _PATTERN_LENGTH_MAX else ()
    return any(each not in document for each in needles) and "\\" not in document


def screened(documents: Value, pattern: Value) -> Incomplete | None:
    """Compute ``jsonb_includes``. An invalid document that gets past the needles is declined."""
    written = None if is_small(documents) or not has_kernels() else constant_of(pattern)
    if written is None or len(written) > _PATTERN_LENGTH_MAX or not (needles := _needles(written)):
        return containing(documents, pattern)
    slices, rows = Slices(*documents.get_dictionary().slices(documents.data)), np.arange(documents.size)
    WORK.calls += int(slices.lengths.sum()) // KERNEL_BYTES_PER_CALL
    for each in needles:
        needle = np.frombuffer(each.encode(), np.uint8)
        passed = kernels.compiled("document_members").may_spell(*slices, needle).nonzero()[0]
        slices, rows = slices.take(passed), rows[passed]
    found, is_candidate = np.zeros((2, documents.size), np.bool_)
    is_candidate[rows] = True
    candidates = documents.masked(None, None).take(rows)
    if (tested := containing(candidates, pattern.slice(0, 1))) is not None:
        found[rows], is_candidate[rows] = tested.value.data, tested.is_declined
    return Incomplete(Value(DataType.BOOL, found), is_candidate)
