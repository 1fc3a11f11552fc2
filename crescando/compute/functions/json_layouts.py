"""The vectorised functions that write all tokens of documents again: without nulls, or indented."""

import numpy as np

from crescando.catalog.datatypes import json
from crescando.compute import kernels
from crescando.compute.expressions.joining import constant, joined, runs_of, strings_of, value_of
from crescando.compute.expressions.slices import Incomplete
from crescando.compute.expressions.values import Value
from crescando.compute.functions.json_normalizing import Tokens, tokens_of, written
from crescando.compute.functions.vectors import is_small
from crescando.schema import DataType

_INDENT = 4

_DOCUMENT_BYTES_MAX = json.LENGTH_MAX // (_INDENT * json.DEPTH_MAX + 2)
"""No indentation makes such a document too long."""


def _without_nulls(tokens: Tokens) -> Tokens:
    is_null = (tokens.firsts == ord("n")) & np.roll(tokens.is_key, 1)
    return tokens.take((~(is_null | np.roll(is_null, -1))).nonzero()[0])


def stripped(value: Value, *, is_jsonb: bool) -> Incomplete | None:
    """Compute ``json_strip_nulls`` or ``jsonb_strip_nulls``."""
    if is_small(value) or not kernels.compiled("documents"):
        return None
    strings, index = strings_of(value)
    tokens, is_declined = tokens_of(strings, is_sorted=is_jsonb)
    documents = written(_without_nulls(tokens), len(strings), space=b" " * is_jsonb)
    return Incomplete(value_of(documents, DataType.STRING).take(index), is_declined[index])


def indented(value: Value) -> Incomplete | None:
    """Compute ``jsonb_pretty``."""
    if is_small(value) or not kernels.compiled("documents"):
        return None
    strings, index = strings_of(value)
    if strings.lengths.max() > _DOCUMENT_BYTES_MAX:
        return None
    tokens, is_declined = tokens_of(strings, is_sorted=True)
    is_opener, is_closer = tokens.are(b"{", b"["), tokens.are(b"}", b"]")
    depths = is_opener.cumsum() - is_closer.cumsum() - is_opener
    begins_line = ~np.roll(tokens.is_key, 1) & (np.diff(tokens.documents, prepend=-1) == 0)
    margin = constant(b"\n" + b" " * _INDENT * json.DEPTH_MAX)._replace(lengths=1 + _INDENT * depths)
    parts = [
        constant(b",").only(tokens.follow_commas()),
        margin.only(begins_line),
        tokens.slices,
        constant(b": ").only(tokens.is_key),
    ]
    counts = np.bincount(tokens.documents, minlength=len(strings))
    documents = runs_of(joined(parts, len(depths)), counts)
    return Incomplete(value_of(documents, DataType.STRING).take(index), is_declined[index])
