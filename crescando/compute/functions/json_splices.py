"""The vectorised forms of `json_changes`, which set or remove fields with constant paths.

A document in the text form of ``jsonb`` keeps that form if one span of it is replaced. Setting ``b`` in
``{"a": 1, "c": 3}`` puts ``"b": 2, `` into the empty span before ``"c"``. Other documents are declined, and
so are those in which the path does not lead to an object.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute import kernels
from crescando.compute.columns.string_heap import StringArray
from crescando.compute.expressions.joining import constant, joined, part_of, run_sums, value_of
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.json_outlines import are_valid, parsed
from crescando.compute.functions.json_parts import has_kernels, members_of
from crescando.compute.functions.json_vectors import Documents, copied, member_of
from crescando.compute.functions.vectors import constant_of, is_small
from crescando.compute.kernels.base import Mask
from crescando.compute.kernels.documents import DECLINED
from crescando.schema import DataType

_CHANGES_MAX = 16
"""Each change copies and parses the documents."""

_BYTES_MAX = json.LENGTH_MAX // (2 * _CHANGES_MAX)
"""Documents, keys and values of this size cannot reach the limit on a result."""


class _Change(NamedTuple):
    """Gives a field a `value`, or removes it if that is None."""

    path: Sequence[str | None]
    value: str | None
    may_add: bool = True
    may_replace: bool = True


def _changed(value: Value, changes: Sequence[_Change]) -> Incomplete | None:
    if is_small(value) or not has_kernels() or not 0 < len(changes) <= _CHANGES_MAX:
        return None
    if not all(map(_is_plain, changes)):
        return None
    documents = Documents(value)
    documents.check_normal()
    documents.decline(documents.slices.lengths > _BYTES_MAX)
    strings = copied(documents.slices)
    for change in changes:
        strings, is_declined = _spliced(strings, change)
        documents.decline(is_declined)
    return documents.result(value_of(strings, DataType.STRING))


def _is_plain(change: _Change) -> bool:
    """Return whether no key needs an escape, and the value cannot exceed the limit on nesting."""
    path, value = change.path, change.value or "0"
    if not path or any(each is None or json.quoted(each)[1:-1] != each for each in path):
        return False
    is_short = len(path[-1] or "") + len(value) <= _BYTES_MAX
    return is_short and bool(are_valid(part_of(StringArray.of([value])))[0])


def _spliced(strings: StringArray, change: _Change) -> tuple[StringArray, Mask]:
    """Return the changed documents, and those that are declined."""
    *steps, key = map(str, change.path)
    parents = whole = part_of(strings)
    for step in steps:
        parents = member_of(parents, parsed(parents), step)
    outlines = parsed(parents)
    is_declined = (parents.lengths <= 0) | (outlines.lengths == DECLINED) | (parents.bytes_at(0) != ord("{"))
    counts, keys, values = members_of(parents._replace(lengths=np.where(is_declined, DECLINED, 1)), outlines)
    signs = kernels.compiled("document_members").key_order(*keys, np.frombuffer(key.encode(), np.uint8))
    n_before, exists = run_sums(signs < 0, counts), run_sums(signs == 0, counts) > 0
    # The bounds of the field that has the key or would follow it, and of its neighbours.
    field = counts.cumsum() - counts + n_before
    field_starts, field_stops = (
        np.append(keys.starts - 1, [0, 0]),
        np.append(values.starts + values.lengths, 0),
    )
    closers, has_earlier = parents.starts + parents.lengths - 1, n_before > 0
    has_later = n_before + exists < counts
    start = np.where(n_before < counts, field_starts[field], closers)
    stop = np.where(exists, field_stops[field], start)
    if change.value is None:
        is_changed, inserted = exists, []
        start = np.where(has_earlier & ~has_later, field_stops[field - 1], start)
        stop = np.where(has_later, field_starts[field + 1], stop)
    else:
        is_declined |= exists & (not change.may_replace)
        is_changed, comma = exists | change.may_add, constant(b", ")
        inserted = [
            comma.only(~exists & has_earlier & ~has_later),
            constant(f'"{key}": {change.value}'.encode()),
            comma.only(~exists & has_later),
        ]
    is_changed, ends = is_changed & ~is_declined, whole.starts + whole.lengths
    start, stop = np.where(is_changed, start, ends), np.where(is_changed, stop, ends)
    before, after = whole._replace(lengths=start - whole.starts), Slices(whole.heap, stop, ends - stop)
    return joined([before, *(each.only(is_changed) for each in inserted), after], len(ends)), is_declined


def _normal_constant(value: Value) -> str | None:
    try:
        return None if (written := constant_of(value)) is None else json.normalized(written)
    except DataError:
        return None


def with_value(value: Value, path: Value, new: Value, creates: Value | None = None) -> Incomplete | None:
    """Compute ``jsonb_set``."""
    may_add, written = creates is None or constant_of(creates), _normal_constant(new)
    if may_add is None or written is None:
        return None
    return _changed(value, [_Change(constant_of(path) or (), written, may_add=may_add)])


def with_new_value(value: Value, path: Value, new: Value, *_: Value) -> Incomplete | None:
    """Compute ``jsonb_insert``."""
    if (written := _normal_constant(new)) is None:
        return None
    return _changed(value, [_Change(constant_of(path) or (), written, may_replace=False)])


def merged(value: Value, other: Value) -> Incomplete | None:
    """Compute ``jsonb_concat``."""
    if not (written := _normal_constant(other) or "").startswith("{"):
        return None
    return _changed(value, [_Change([x], json.written(y)) for x, y in json.tree_of(written).items()])


def without_keys(value: Value, keys: Value) -> Incomplete | None:
    """Compute ``jsonb_delete``."""
    if (names := constant_of(keys)) is None or isinstance(names, int):
        return None
    return _changed(value, [_Change([each], None) for each in ([names] if type(names) is str else names)])


def without_path(value: Value, path: Value) -> Incomplete | None:
    """Compute ``jsonb_delete_path``."""
    return _changed(value, [_Change(constant_of(path) or (), None)])
