"""Parses a JSON document once for all of its fields, into an outline (see `kernels.documents_compiled`).

An outline is cached like the result of a function, so documents with the same layout share it.
"""

import numpy as np

from crescando.compute import kernels
from crescando.compute.columns.string_heap import StringArray, offsets_of
from crescando.compute.expressions.joining import value_of
from crescando.compute.expressions.slices import Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions import cache
from crescando.compute.guard import claim
from crescando.compute.kernels.base import Mask
from crescando.compute.kernels.documents import DECLINED, MARK_BYTES
from crescando.schema import DataType

_CACHED_BYTES_MIN = 64
"""A shorter document is parsed about as fast as its outline is looked up."""


def are_valid(documents: Slices) -> Mask:
    """Return which documents are known to be valid, and within the limit on nesting."""
    if not (compiled := kernels.compiled("documents")):
        return np.zeros(len(documents.starts), np.bool_)
    is_valid: Mask = compiled.outlines(*documents, np.zeros(0, np.uint32)) != DECLINED
    return is_valid


def parsed(documents: Slices) -> Slices:
    """Return the outlines of documents. Some may have the length `DECLINED`."""
    compiled = kernels.compiled("documents")
    n_marks_max = int(compiled.count_byte(*documents, ord(",")).sum()) + 2 * len(documents.starts)
    claim(MARK_BYTES * n_marks_max)
    marks = np.empty(n_marks_max, np.uint32)
    sizes = compiled.outlines(*documents, marks)
    return Slices(marks.view(np.uint8), np.maximum(sizes, 0).cumsum() - sizes, sizes)


def outlines_of(documents: Value) -> Slices:
    """Like `parsed`, through the cache. The documents must not be NULL."""
    dictionary = documents.get_dictionary()
    if len(documents.data) < cache.ROWS_MIN or dictionary.longest < _CACHED_BYTES_MIN:
        return parsed(Slices(*dictionary.slices(documents.data)))
    found = cache.RESULTS.apply("json outline", documents, DataType.BYTES, _as_bytes)
    heap, starts, sizes = found.get_dictionary().slices(found.data)
    return Slices(heap, starts, sizes if found.valid is None else np.where(found.valid, sizes, DECLINED))


def _as_bytes(documents: Value) -> Value:
    heap, _, sizes = parsed(Slices(*documents.get_dictionary().slices(documents.data)))
    offsets = offsets_of(np.maximum(sizes, 0))
    found = value_of(StringArray(heap[: offsets[-1]], offsets), DataType.BYTES)
    # The next field is about to need them, so they are hashed for the cache to keep at once.
    return Value(found.type, found.data, sizes != DECLINED, None, found.dictionary)
