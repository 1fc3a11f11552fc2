"""Tests containment on a column of documents without parsing each document for each pattern.

A *signature* is a Bloom filter of the scalars below some top-level keys, each with its key. It is cached, so
all patterns with these keys share it. Only a document whose signature covers the pattern's can contain it.
"""

from __future__ import annotations

from collections.abc import Sequence
from decimal import Decimal
from functools import partial
from typing import Any
from zlib import crc32

import numpy as np

from crescando.datatypes import json
from crescando.datatypes.registry import DataError
from crescando.engine.expressions.values import Value
from crescando.engine.functions import cache
from crescando.engine.functions.registry import FUNCTIONS
from crescando.engine.functions.vectors import Computed, cached, map_distinct
from crescando.schema import DataType

_NODES_MAX = 256
"""More values would set every bit. With fewer, no test reaches its limit on comparisons."""

_UNDECIDED = -1
"""Covers every signature, so that the test itself decides, or reports its error."""


def _signature(keys: Sequence[str] | None, document: str) -> int:
    try:
        tree = json.tree_of(document)
    except DataError:
        return _UNDECIDED
    if keys is not None and type(tree) is dict:
        tree = {key: tree[key] for key in keys if key in tree}
    bits, nodes = 0, list[tuple[str, Any]]([("", tree)])
    for path, node in nodes:
        if not isinstance(node, dict | list):
            # Equal numbers have equal hashes, however they are written.
            code = crc32(ascii((path, hash(node) if type(node) is Decimal else node)).encode())
            bits |= 1 << code % 63 | 1 << (code >> 10) % 63 | 1 << (code >> 20) % 63
        elif len(nodes) + len(node) > _NODES_MAX:
            return _UNDECIDED
        else:
            nodes += node.items() if isinstance(node, dict) else ((path, each) for each in node)
    return bits


def containing(documents: Value, pattern: Value) -> Computed | None:
    """The `Function.vector` of ``jsonb_contains``."""
    if len(pattern.data) != 1 or len(documents.data) < cache.ROWS_MIN:
        return None
    (constant,) = pattern.get_dictionary().decode(pattern.data)
    if len(constant) > cache.CONSTANT_BYTES_MAX or (wanted := _signature(None, constant)) in (0, _UNDECIDED):
        return None
    keys = tuple(sorted(tree)) if type(tree := json.tree_of(constant)) is dict else None
    compute = partial(map_distinct, partial(_signature, keys), kind=DataType.INT64)
    signatures = cached(("jsonb signature", keys), compute, [documents], DataType.INT64).data
    n_rows, rows = len(signatures), (signatures & wanted == wanted).nonzero()[0]
    found, errors = np.zeros(n_rows, np.bool_), np.zeros(n_rows, np.uint8)
    if len(rows):
        test = FUNCTIONS["jsonb_contains"].on_values([documents.type, pattern.type])
        tested = map_distinct(test, [documents.broadcast(n_rows).take(rows), pattern], DataType.BOOL)
        found[rows], errors[rows] = tested.data, 0 if tested.error is None else tested.error
    return found, errors if errors.any() else None
