"""``json_of_members``, which writes an object or array straight from the text forms of its members.

Its arguments are the keys (none for an array), a *layout*, and the members. A layout such as
``jsonb number string`` names one of `_SEPARATORS`, and then each member's kind for ``json_of``. The style
``jsonb`` yields that type's text form, provided that the members of the kind ``json`` have it.
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.expressions.joining import ByteSet, constant, part_of, strings_of
from crescando.compute.expressions.slices import Incomplete, Slices
from crescando.compute.expressions.values import Value
from crescando.compute.functions.json_builders import Strings, as_json, escaped_size, present
from crescando.compute.functions.json_building import converted, enclosed
from crescando.compute.functions.registry import VARIADIC_MAX, define
from crescando.compute.functions.vectors import aligned, constant_of, is_small
from crescando.compute.kernels.base import Mask

MEMBERS_MAX = VARIADIC_MAX - 2

_SEPARATORS = {"row": (":", ","), "json": (" : ", ", "), "jsonb": (": ", ", ")}
_EXPONENT, _NUL = ByteSet(b"e"), ByteSet(b"\0")


class _Member(NamedTuple):
    """One of the arguments, and the separators and key before it."""

    position: int
    kind: str
    prefix: str


def _arranged(keys: Strings, layout: str, n_members: int) -> list[_Member]:
    """Return the members in the order in which they are written."""
    style, *kinds = layout.split(" ")
    if style not in _SEPARATORS or len(kinds) != n_members or len(keys) not in (0, n_members):
        raise DataError("22023", "the layout of a JSON value does not fit its members")
    names, (colon, comma) = present(keys), _SEPARATORS[style]
    order: Sequence[int] = range(n_members)
    if names and style == "jsonb":
        last = {name: at for at, name in enumerate(names)}
        order = [last[name] for name in json.sorted_keys(last)]
    labels = [json.quoted(name) + colon for name in names] or [""] * n_members
    return [_Member(at, kinds[at], (comma if n else "") + labels[at]) for n, at in enumerate(order)]


def _is_unlike_jsonb(value: Value, kind: str) -> Mask:
    """Return the rows with a number that ``jsonb`` writes in another way, or a string that it refuses."""
    strings, index = strings_of(value)
    found: Mask = (_EXPONENT if kind == "number" else _NUL).counts(strings) > 0
    if kind == "number":
        sign, digit = map(part_of(strings).bytes_at, (0, 1))
        found |= (strings.lengths == 2) & (sign == ord("-")) & (digit == ord("0"))
    return found[index]


def _documents(keys: Value, layout: Value, *values: Value) -> Incomplete | None:
    if is_small(*values) or (names := constant_of(keys)) is None or (words := constant_of(layout)) is None:
        return None
    try:
        members = _arranged(names, words, len(values))
    except DataError:
        return None
    columns = aligned(*values, keys, layout)
    n_rows = len(columns[0].data)
    parts, is_declined = list[Slices](), np.zeros(n_rows, np.bool_)
    for position, kind, prefix in members:
        column = columns[position]
        parts += [constant(prefix.encode()), *converted(column, kind)]
        if column.valid is not None:
            parts.append(constant(b"null").only(~column.valid))
        if words.startswith("jsonb") and kind in ("number", "string"):
            is_declined |= _is_unlike_jsonb(column, kind)
    opener, closer = (b"{", b"}") if names else (b"[", b"]")
    return enclosed(opener, parts, np.ones(n_rows, np.int64), closer, is_declined)


@define(
    "json",
    "json_of_members",
    "_: _text text text -> json",
    is_variadic=True,
    accepts_null=True,
    size=escaped_size,
    vector=_documents,
)
def _document(keys: Strings | None, layout: str | None, *values: str | None) -> str | None:
    """An object or array, for `json[b]_build_object`, `json[b]_build_array` and rows."""
    if keys is None or layout is None:
        return None
    parts = []
    for position, kind, prefix in _arranged(keys, layout, len(values)):
        value = values[position]
        written = "null" if value is None else as_json(value, kind)
        if layout.startswith("jsonb") and value:
            if kind == "string":
                json.check_escapes(written)
            elif kind == "number" and ("e" in value or value == "-0"):
                written = json.normalized(written)
        parts += [prefix, written]
    opener, closer = ("{", "}") if keys else ("[", "]")
    return json.limited(opener + "".join(parts) + closer)
