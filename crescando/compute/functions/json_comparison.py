"""Equality, order and containment of ``jsonb``."""

from collections.abc import Callable, Container, Iterator
from decimal import Decimal
from functools import lru_cache, partial
from itertools import count
from typing import Any

import numpy as np

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.functions.json_parts import COMPARISONS_MAX, containing, has_keys
from crescando.compute.functions.json_screens import is_ruled_out, screened
from crescando.compute.functions.json_vectors import has_key
from crescando.compute.functions.registry import define

_CACHED_LENGTH_MAX = 4_096
_cached_tree = lru_cache(maxsize=16)(json.tree_of)
_INVERTED = bytes(range(255, -1, -1))


@define("json", "jsonb_canonical", "_: jsonb -> jsonb")
def _canonical(document: str) -> str:
    """The one spelling of all documents that equal this one."""
    return json.canonical(document)


@define("json", "jsonb_sort_key", "_: jsonb -> bytea")
def _sort_key(document: str) -> bytes:
    """Bytes that compare as the documents do."""
    return document_key(document, str.encode)


def document_key(document: str, string_key: Callable[[str], bytes]) -> bytes:
    """Return the sort key of a document, given that of its strings."""
    tree = json.tree_of(document)
    # At the top level, PostgreSQL sorts [] before null.
    return b"\0" if tree == [] else _key(tree, string_key)


@define("json", "jsonb_extreme", "_: bool jsonb -> jsonb", accepts_null=True, is_variadic=True)
def _extreme(is_greatest: bool | None, *documents: str | None) -> str | None:
    """The `greatest` or `least` of the documents."""
    present = [each for each in documents if each is not None]
    return (max if is_greatest else min)(present, key=_sort_key) if present else None


def _key(tree: Any, string_key: Callable[[str], bytes]) -> bytes:
    """Encode a value, in the order null, string, number, boolean, array, object."""
    if isinstance(tree, str):
        return b"\2" + string_key(tree) + b"\0"
    if isinstance(tree, Decimal):
        if not tree:
            return b"\4"
        digits = f"{tree:f}".replace(".", "").strip("-0").encode()
        size = (tree.adjusted() + (1 << 31)).to_bytes(4) + digits + b"\0"
        return b"\3" + size.translate(_INVERTED) if tree < 0 else b"\5" + size
    if isinstance(tree, list):
        return b"\x08" + len(tree).to_bytes(4) + b"".join([_key(each, string_key) for each in tree])
    if isinstance(tree, dict):
        pairs = [_key(key, string_key) + _key(tree[key], string_key) for key in json.sorted_keys(tree)]
        return b"\x09" + len(tree).to_bytes(4) + b"".join(pairs)
    return b"\1" if tree is None else b"\7" if tree else b"\6"


@define("json", "jsonb_contains", "_: jsonb jsonb -> bool", vector=containing)
def _contains(document: str, pattern: str) -> bool:
    """Whether the first document contains the second."""
    tree = json.tree_of(document)
    part = (_cached_tree if len(pattern) <= _CACHED_LENGTH_MAX else json.tree_of)(pattern)
    if type(tree) is list and not isinstance(part, list | dict):
        part = [part]
    return _includes(tree, part, count(COMPARISONS_MAX + len(document) + len(pattern), -1))


@define("json", "jsonb_includes", "@>: jsonb jsonb -> bool", vector=screened)
def _screened_contains(document: str, pattern: str) -> bool:
    """Like `jsonb_contains`, but false for an invalid document that lacks a string of the second."""
    return not is_ruled_out(document, pattern) and _contains(document, pattern)


def _spend(budget: Iterator[int]) -> None:
    if next(budget) < 0:
        raise DataError("54000", f"a containment test can take at most {COMPARISONS_MAX:,} comparisons")


def _includes(tree: Any, part: Any, budget: Iterator[int]) -> bool:
    # Loops instead of all() and any(), which would triple the depth of the stack.
    _spend(budget)
    if type(tree) is not type(part):
        return False
    if type(tree) is dict:
        for key, value in part.items():
            if key not in tree or not _includes(tree[key], value, budget):
                return False
        return True
    if type(tree) is not list:
        return bool(tree == part)
    scalars, containers = set(), []
    for each in tree:
        _spend(budget)
        if isinstance(each, list | dict):
            containers.append(each)
        else:
            scalars.add((type(each), each))  # In Python, True equals 1.
    for wanted in part:
        _spend(budget)
        if not isinstance(wanted, list | dict):
            if (type(wanted), wanted) not in scalars:
                return False
            continue
        for each in containers:
            if _includes(each, wanted, budget):
                break
        else:
            return False
    return True


@define("json", "jsonb_contained", "<@: jsonb jsonb -> bool", vector=lambda a, b: containing(b, a))
def _contained(pattern: str, document: str) -> bool:
    """Whether the second document contains the first."""
    return _contains(document, pattern)


def _strings(document: str) -> Container[str]:
    if isinstance(members := json.top_level(document), dict):
        return members
    tree = json.tree_of(document)
    return {each for each in (tree if type(tree) is list else [tree]) if type(each) is str}


@define("json", "jsonb_exists", "? jsonb_exists: jsonb text -> bool", vector=has_key)
def _exists(document: str, key: str) -> bool:
    """Whether the string is a key or element at the top level."""
    return key in _strings(document)


@define(
    "json",
    "jsonb_exists_any",
    "?| jsonb_exists_any: jsonb _text -> bool",
    vector=partial(has_keys, np.logical_or),
)
def _exists_any(document: str, keys: list[str | None]) -> bool:
    """Whether any of the strings is a key or element at the top level."""
    found = _strings(document)
    return any(key in found for key in keys if key is not None)


@define(
    "json",
    "jsonb_exists_all",
    "?& jsonb_exists_all: jsonb _text -> bool",
    vector=partial(has_keys, np.logical_and),
)
def _exists_all(document: str, keys: list[str | None]) -> bool:
    """Whether all of the strings are keys or elements at the top level."""
    found = _strings(document)
    return all(key in found for key in keys if key is not None)
