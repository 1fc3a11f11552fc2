"""The functions that return a changed JSON document."""

from functools import partial
from typing import Any

from crescando.catalog.datatypes import json
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.functions import json_splices as splices
from crescando.compute.functions.json_access import Path, index_of
from crescando.compute.functions.json_layouts import indented, stripped
from crescando.compute.functions.registry import define

GAP_MAX = 1_000
"""The most nulls by which an assignment to a subscript extends an array."""


def _container(document: str) -> Any:
    if not isinstance(tree := json.tree_of(document), list | dict):
        raise json.wrong_type()
    return tree


def _target(tree: Any, path: Path) -> tuple[Any, Any, bool]:
    """Return the container of a path's last step or None, the key or index in it, and whether it exists."""
    for position, step in enumerate(path, 1):
        if step is None:
            raise DataError("22004", f"path element at position {position} is null")
        key: Any = step
        if type(tree) is list:
            if (key := index_of(step)) is None:
                raise DataError("22P02", f"path element at position {position} is not an integer")
            exists = -len(tree) <= key < len(tree)
            key = max(key + len(tree), 0) if key < 0 else key
        elif type(tree) is dict:
            exists = key in tree
        else:
            break
        if position == len(path):
            return tree, key, exists
        if not exists:
            break
        tree = tree[key]
    return None, None, False


@define("json", "jsonb_concat", "||: jsonb jsonb -> jsonb", size=lambda a, b: a + b, vector=splices.merged)
def _concat(first: str, second: str) -> str:
    """Merges two objects, or concatenates other values as arrays."""
    a, b = json.tree_of(first), json.tree_of(second)
    if type(a) is dict and type(b) is dict:
        return json.limited(json.written(a | b))
    return json.limited(json.written((a if type(a) is list else [a]) + (b if type(b) is list else [b])))


@define(
    "json",
    "jsonb_delete",
    *(f"-: jsonb {key} -> jsonb" for key in ("text", "_text", "int4")),
    vector=splices.without_keys,
)
def _delete(document: str, key: str | Path | int) -> str:
    """Removes keys or string elements, or the element with an index."""
    tree = _container(document)
    if isinstance(key, int):
        if type(tree) is dict:
            raise json.wrong_type()
        if -len(tree) <= key < len(tree):
            del tree[key]
        return json.written(tree)
    keys = {key} if isinstance(key, str) else set(key)
    kept = [each for each in tree if type(each) is not str or each not in keys]
    return json.written({each: tree[each] for each in kept} if type(tree) is dict else kept)


@define("json", "jsonb_delete_path", "#-: jsonb _text -> jsonb", vector=splices.without_path)
def _delete_path(document: str, path: Path) -> str:
    """Removes the value at a path."""
    tree = _container(document)
    parent, key, exists = _target(tree, path if tree else ())
    if exists:
        del parent[key]
    return json.written(tree)


def _total(*sizes: Any) -> Any:
    return sum(sizes[:3])


@define(
    "json", "jsonb_set", "jsonb_set: jsonb _text jsonb bool? -> jsonb", size=_total, vector=splices.with_value
)
def _set(document: str, path: Path, value: str, creates: bool = True) -> str:
    """Replaces the value at a path, or adds it unless the last argument is false."""
    tree = _container(document)
    parent, key, exists = _target(tree, path if tree or creates else ())
    if exists or (creates and type(parent) is dict):
        parent[key] = json.tree_of(value)
    elif creates and parent is not None:
        parent.insert(key, json.tree_of(value))
    return json.limited(json.written(tree))


@define(
    "json",
    "jsonb_insert",
    "jsonb_insert: jsonb _text jsonb bool? -> jsonb",
    size=_total,
    vector=splices.with_new_value,
)
def _insert(document: str, path: Path, value: str, is_after: bool = False) -> str:
    """Adds a key, or an element before the one at a path; after it if the last argument is true."""
    tree = _container(document)
    parent, key, exists = _target(tree, path)
    if type(parent) is list:
        parent.insert(key + (is_after and exists), json.tree_of(value))
    elif exists:
        raise DataError("22023", "cannot replace existing key", hint="Use jsonb_set.")
    elif parent is not None:
        parent[key] = json.tree_of(value)
    return json.limited(json.written(tree))


@define("json", "jsonb_assign", "_: jsonb text jsonb -> jsonb", accepts_null=True, size=_total)
def _assign(document: str | None, step: str | None, value: str | None) -> str:
    """The document after an assignment to a subscript."""
    if step is None:
        raise DataError("22004", "jsonb subscript in assignment must not be null")
    tree, key, exists = _target(_container("{}" if document is None else document), [step])
    if type(tree) is list and not exists:
        if key != index_of(step):
            raise DataError("22023", "a negative subscript is before the start of the array")
        if key - len(tree) > GAP_MAX:
            raise DataError("54000", f"an assignment can add at most {GAP_MAX:,} nulls to a JSON array")
        tree += [None] * (key + 1 - len(tree))
    tree[key] = None if value is None else json.tree_of(value)
    return json.limited(json.written(tree))


def _compact(value: Any) -> str:
    """Write a value of `_STRIPPER`, in which numbers and objects are already written, as bytes."""
    if type(value) is list:
        return "[" + ",".join([_compact(each) for each in value]) + "]"
    return value.decode() if type(value) is bytes else json.written(value)


def _stripped(pairs: list[tuple[str, Any]]) -> bytes:
    return b"{%b}" % ",".join([f"{json.quoted(k)}:{_compact(v)}" for k, v in pairs if v is not None]).encode()


_STRIPPER = json.decoder(str.encode, _stripped)


@define(
    "json", "json_strip_nulls", "json_strip_nulls: json -> json", vector=partial(stripped, is_jsonb=False)
)
def _strip_nulls(document: str) -> str:
    """Removes the fields whose value is null, at all levels."""
    json.check_escapes(document)
    return _compact(json.decoded(document, _STRIPPER))


@define(
    "json", "jsonb_strip_nulls", "jsonb_strip_nulls: jsonb -> jsonb", vector=partial(stripped, is_jsonb=True)
)
def _jsonb_strip_nulls(document: str) -> str:
    """Removes the fields whose value is null, at all levels."""
    return json.normalized(_strip_nulls(json.normalized(document)))


@define("json", "jsonb_pretty", "jsonb_pretty: jsonb -> text", size=lambda n: 16 * n, vector=indented)
def _pretty(document: str) -> str:
    """The document with one indented line per value."""
    lines, length = [], 0

    def add(line: str) -> None:
        nonlocal length
        json.check_length(length := length + len(line) + 1)
        lines.append(line)

    def visit(tree: Any, indent: str, label: str, comma: str) -> None:
        if not isinstance(tree, list | dict):
            return add(indent + label + json.written(tree) + comma)
        opener, closer = "[]" if type(tree) is list else "{}"
        keys: Any = json.sorted_keys(tree) if isinstance(tree, dict) else range(len(tree))
        add(indent + label + opener)
        for key in keys:
            label = f"{json.quoted(key)}: " if type(key) is str else ""
            visit(tree[key], indent + "    ", label, "," * (key != keys[-1]))
        return add(indent + closer + comma)

    visit(json.tree_of(document), "", "", "")
    return "\n".join(lines)
