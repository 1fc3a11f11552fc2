"""Tests containment on a column of documents without parsing each document for each pattern.

A document's signature (see `signatures`) has the scalars below the pattern's top-level keys, each labelled
with its nearest key. All patterns with the same top-level keys share it.
"""

from collections.abc import Sequence
from functools import partial
from typing import Any

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.expressions.values import Value
from crescando.compute.functions import cache
from crescando.compute.functions.registry import FUNCTIONS
from crescando.compute.functions.signatures import UNDECIDED, constant_of, screened, signature_of
from crescando.compute.functions.vectors import map_distinct
from crescando.schema import DataType

_NODES_MAX = 256
"""More values would set every bit. With fewer, no test reaches its limit on comparisons."""


def _signature(keys: Sequence[str] | None, document: str) -> int:
    try:
        tree = json.tree_of(document)
    except DataError:
        return UNDECIDED
    if keys is not None and type(tree) is dict:
        tree = {key: tree[key] for key in keys if key in tree}
    scalars, nodes = [], list[tuple[str, Any]]([("", tree)])
    for key, node in nodes:
        if not isinstance(node, dict | list):
            scalars.append((key, node))
        elif len(nodes) + len(node) > _NODES_MAX:
            return UNDECIDED
        else:
            nodes += node.items() if isinstance(node, dict) else ((key, each) for each in node)
    return signature_of(scalars)


def containing(documents: Value, pattern: Value) -> Value | None:
    """The `Function.vector` of ``jsonb_contains``."""
    constant = constant_of(documents, pattern)
    if constant is None or len(constant) > cache.CONSTANT_BYTES_MAX:
        return None
    if (wanted := _signature(None, constant)) in (0, UNDECIDED):
        return None
    keys = tuple(sorted(tree)) if type(tree := json.tree_of(constant)) is dict else None
    scalar = FUNCTIONS["jsonb_contains"].on_values([documents.type, pattern.type])
    test = partial(map_distinct, scalar, kind=DataType.BOOL)
    return screened(test, documents, pattern, ("jsonb signature", keys), partial(_signature, keys), [wanted])
