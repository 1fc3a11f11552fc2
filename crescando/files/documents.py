"""Read JSON arrays and documents as rows.

An array of objects is streamed. Anything else is outlined in a first pass, to find its rows: the path in
``--records``, or else the shallowest array of records. Several at that depth are an error. Without one, the
members of the object are taken as rows, as columns, or as a single row.
"""

import re
from collections.abc import Collection, Iterator
from contextlib import suppress
from dataclasses import dataclass, field
from itertools import chain, islice, repeat
from typing import Any

from crescando.errors import FileError, counted
from crescando.files.base import Findings, Options, RowBatch, find_name, shown, unique_names
from crescando.files.jsonlines import JsonReader, decode, object_batches
from crescando.files.jsonstream import JsonCursor
from crescando.files.source import SourceFile
from crescando.schema import COLUMNS_MAX

ORIENTS = ("rows", "columns", "single")

_DEPTH_MAX = 4
_NODES_MAX = 50_000
_KINDS: dict[type, str] = {dict: "object", list: "array"}
_HEADERS = ("columns", "fields", "header", "headers")
_GEOJSON = {"type", "name", "crs", "bbox"}

_Rows = Iterator[tuple[int, dict[str, Any]]]
_Path = tuple[str, ...]


@dataclass(slots=True)
class _Shape:
    """The outline of a value. `kinds` are those of its elements or members."""

    kind: str
    size: int = 0
    kinds: set[str] = field(default_factory=set)
    members: dict[str, _Shape] = field(default_factory=dict)
    """Incomplete for a very large object."""
    names: list[str] = field(default_factory=list)
    """The elements of a short array of strings."""


class _Survey:
    """Outlines values in bounded memory."""

    def __init__(self, cursor: JsonCursor) -> None:
        self._cursor, self._n_nodes = cursor, 0

    def shape(self, depth: int = 0) -> _Shape:
        cursor = self._cursor
        if cursor.peek() == "[":
            shape = _Shape("array")
            for _, value in cursor.values():
                shape.size += 1
                shape.kinds.add(_kind(value))
                if isinstance(value, str) and shape.size <= COLUMNS_MAX and depth <= 2:
                    shape.names.append(value)
            return shape
        if cursor.peek() != "{" or depth > _DEPTH_MAX:
            return _Shape(_kind(cursor.value()))
        shape = _Shape("object")
        for key in cursor.members():
            if key in shape.members:
                raise FileError("the key occurs twice in one object; remove one", cursor.line, key)
            member = self.shape(depth + 1)
            shape.size += 1
            shape.kinds.add(member.kind)
            if shape.size <= (COLUMNS_MAX if self._n_nodes < _NODES_MAX or not depth else 2):
                shape.members[key] = member
                self._n_nodes += 1
        return shape


def read_json(
    source: SourceFile, known: Collection[str], options: Options, findings: Findings
) -> Iterator[RowBatch]:
    """Yield the rows of a file with any JSON content. `known` are an existing table's columns."""
    if options.records is None and options.orient is None and _is_lines(source):
        if options.header is not None or options.names:
            raise FileError("--header and --names do not apply to JSON objects; omit them")
        findings.notes["format"] = "format: jsonl"
        return JsonReader(source, findings).batches()
    return object_batches(_Document(source, known, options, findings).rows(), findings)


def _is_lines(source: SourceFile) -> bool:
    """Return whether the first line is a whole object and another one begins the next."""
    head = next(source.decoded())[0]
    if found := re.match(rb"\s*(\{[^\r\n]*\})[ \t]*[\r\n]\s*\{", head):
        with suppress(ValueError, FileError):
            first = found[1].decode()
            return decode(first, 0)[1] == len(first)
    return False


class _Document:
    def __init__(
        self, source: SourceFile, known: Collection[str], options: Options, findings: Findings
    ) -> None:
        self._source, self._known, self._options, self._findings = source, known, options, findings

    def rows(self) -> _Rows:
        cursor, options = JsonCursor(self._source), self._options
        if not cursor.peek():
            return iter(())
        if cursor.peek() == "[" and options.records is None and options.orient is None:
            for _ in islice(cursor.items(), 1):
                if cursor.peek() == "{":
                    return self._array(self._concatenated(), [])
            cursor = JsonCursor(self._source)
        root = _Survey(cursor).shape()
        if not cursor.peek():
            return self._select(root)
        if options.records is not None or options.orient is not None:
            raise FileError("--records and --orient need a file with one JSON value; omit them", cursor.line)
        return self._array(
            self._concatenated() if root.kind == "array" and not root.size else self._all(), []
        )

    def _all(self) -> Iterator[tuple[int, Any]]:
        """Yield the top-level values."""
        cursor = JsonCursor(self._source)
        while cursor.peek():
            yield cursor.line, cursor.value()

    def _concatenated(self) -> Iterator[tuple[int, Any]]:
        """Yield the elements of the top-level arrays, of which a paginated download has several."""
        cursor = JsonCursor(self._source)
        while cursor.peek():
            yield from cursor.values()

    def _at(self, path: _Path) -> JsonCursor:
        cursor = JsonCursor(self._source)
        for step in path:
            for key in cursor.members():
                if key == step:
                    break
                cursor.skip()
        return cursor

    def _select(self, root: _Shape) -> _Rows:
        path = self._path(root)
        shapes = [root]
        for key in path:
            shapes.append(shapes[-1].members[key])
        shape, orient = shapes[-1], self._options.orient
        header = _header(shapes[-2]) if path and shape.kinds == {"array"} else None
        if path:
            self._report_path(path, shapes, header)
        if shape.kind == "array" and orient in (None, "rows"):
            names = shapes[-2].members[header].names if header else []
            return self._array(self._at(path).values(), names, path[-1] if path else "value")
        if shape.kind != "object":
            what = "--orient columns and --orient single need" if orient else "expected an array or"
            raise FileError(f"{what} an object, but the value is of the kind {shape.kind}; check the file")
        orient = orient or self._orient(shape)
        cursor = self._at(path)
        if orient == "single":
            return iter([(cursor.line, cursor.value())])
        self._findings.notes["orient"] = f"the members of the object are {orient} (see --orient)"
        return self._columns(cursor) if orient == "columns" else self._keyed(cursor, shape)

    def _path(self, root: _Shape) -> _Path:
        """Return the keys that lead to the rows."""
        if (given := self._options.records) is not None:
            return _resolve(root, given)
        is_row = all(find_name(key, self._known) for key in root.members)
        if root.kind != "object" or self._options.orient or is_row:
            return ()
        if "features" in root.members and root.members["features"].kinds == {"object"}:
            return ("features",)
        level: dict[_Path, _Shape] = {(): root}
        while level:
            found = [path for path, each in level.items() if path and _holds_rows(each)]
            for path, each in level.items():
                if _header(each):
                    found += [(*path, key) for key, x in each.members.items() if x.kinds == {"array"}]
            if len(found) == 1:
                return found[0]
            if found:
                choices = " or ".join(f"--records {'.'.join(path)!r}" for path in found[:4])
                raise FileError(
                    f"the document has {len(found)} arrays of records; specify {choices}, "
                    "or --orient rows for a row per member, or --orient single for one row"
                )
            level = {(*path, key): x for path, each in level.items() for key, x in each.members.items()}
        # Without records, the only nested member can still be a table, a list or an empty result.
        nested = [(key, each) for key, each in root.members.items() if each.kind in ("array", "object")]
        if len(nested) != 1:
            return ()
        ((key, only),) = nested
        is_foreign = bool(self._known) and not any(find_name(each, self._known) for each in root.members)
        is_list = only.kind == "array" and (root.size == 1 or is_foreign)
        return (key,) if is_list or only.kinds == {"array"} else ()

    def _report_path(self, path: _Path, shapes: list[_Shape], header: str | None) -> None:
        self._findings.notes["records"] = f"rows: {shown('.'.join(path))}"
        omitted = [
            key for step, each in zip(path, shapes, strict=False) for key in each.members if key != step
        ]
        expected = _GEOJSON if path == ("features",) else {header}
        if (omitted := [key for key in omitted if key not in expected]) and self._options.records is None:
            self._findings.warnings["records"] = (
                f"only the rows in {shown('.'.join(path))} were loaded, without {shown(', '.join(omitted))}; "
                "--records selects the rows, and --orient single loads the document as one row"
            )

    def _orient(self, shape: _Shape) -> str:
        """Guess what the members of an object are."""
        members = shape.members.values()
        sizes = {each.size for each in members}
        if shape.kinds == {"array"} and len(sizes) == 1 and shape.size <= COLUMNS_MAX:
            return "columns"
        if shape.kinds == {"object"} and not all(find_name(key, self._known) for key in shape.members):
            are_numbered = all(map(str.isdecimal, shape.members))
            is_indexed = all(key.isdecimal() for each in members for key in each.members)
            if are_numbered == is_indexed:
                self._findings.warnings["orient"] = (
                    "each member of the object was loaded as a row; if the members are columns, specify "
                    "--orient columns, and if the object is one row, --orient single"
                )
            return "columns" if is_indexed and not are_numbered else "rows"
        if shape.kinds == {"object"} and len(sizes) == 1:
            return "columns" if all(key.isdecimal() for x in members for key in x.members) else "single"
        if shape.size > COLUMNS_MAX:
            return "rows"
        if shape.kinds & {"array", "object"} and not all(
            find_name(key, self._known) for key in shape.members
        ):
            self._findings.warnings["orient"] = (
                "the document was loaded as one row; --records selects an array of rows, "
                "--orient rows loads a row per member, and --orient single confirms one row"
            )
        return "single"

    def _array(self, elements: Iterator[tuple[int, Any]], names: list[str], scalar: str = "value") -> _Rows:
        """Yield a row per element. The first that is not null determines the kind of all."""
        options, n_nulls = self._options, 0
        first: Any
        line, first = next(elements, (0, None))
        while line and first is None:
            n_nulls += 1
            line, first = next(elements, (0, None))
        kind = _kind(first) if line else "scalar"
        nulls = repeat((line or 1, None), n_nulls)
        if kind == "array" and n_nulls:
            raise FileError("the rows mix the kinds null and array; use one of them", line)
        elements = chain(nulls, [(line, first)] if line else [], elements)
        if kind == "object" and (options.header is not None or options.names):
            raise FileError("--header and --names do not apply to JSON objects; omit them")
        if kind == "array":
            names, elements = self._positions(list(options.names) or names, elements, len(first))
        elif kind == "scalar":
            scalar = next(iter(options.names or (self._known if len(self._known) == 1 else ())), scalar)
        is_feature = kind == "object" and first.get("type") == "Feature" and "geometry" in first
        if is_feature := is_feature and not find_name("properties", self._known):
            self._findings.notes["features"] = "the properties of GeoJSON features are columns"
        # The first feature decides the names, so that a column has one meaning in all rows.
        reserved = {"geometry", *first} - {"type", "properties"} if is_feature else set()
        for line, value in elements:
            if value is None:
                yield line, {scalar: None} if kind == "scalar" else {}
            elif _kind(value) != kind:
                raise FileError(f"the rows mix the kinds {kind} and {_kind(value)}; use one of them", line)
            elif kind == "scalar":
                yield line, {scalar: value}
            elif kind == "object":
                yield line, _flattened(value, reserved) if is_feature else value
            elif len(value) == len(names):
                yield line, dict(zip(names, value, strict=True))
            else:
                problem = f"expected {counted(len(names), 'element')} in each array but found {len(value)}"
                raise FileError(f"{problem}; give all rows one length, and check --names", line)

    def _positions(
        self, names: list[str], elements: Iterator[tuple[int, Any]], width: int
    ) -> tuple[list[str], Iterator[tuple[int, Any]]]:
        """Return the column names for arrays, and the elements without a header."""
        head, has_header = list(islice(elements, 20)), self._options.header
        (line, first), body = head[0], [row for _, row in head[1:] if isinstance(row, list)]
        are_names = bool(first) and all(isinstance(x, str) and not re.match(r"[-\d.]*$", x) for x in first)
        if has_header is None and are_names and not names:
            columns = ([x for x in each if x is not None] for each in zip(*body, strict=False))
            has_header = all(find_name(x, self._known) for x in first) or any(
                each and all(not isinstance(x, str) or re.fullmatch(r"-?[\d.]+", x) for x in each)
                for each in columns
            )
            if not has_header:
                problem = "the first array was loaded as a row; if it has the column names, specify --header"
                self._findings.warnings["header"] = f"line {line}: {problem}"
        if has_header:
            self._findings.notes["header"] = "header: the first array"
            names = names or [x.decode() if isinstance(x, bytes) else str(x or "") for x in first or ()]
        names = names or list(self._known) or [""] * width
        unique = unique_names(name or f"column{n}" for n, name in enumerate(names, 1))
        return unique, chain(head[bool(has_header) :], elements)

    def _keyed(self, cursor: JsonCursor, shape: _Shape) -> _Rows:
        """Yield a row per member, with its key."""
        is_taken = any("key" in each.members for each in shape.members.values())
        name = "_key" if is_taken else "key"
        for key in cursor.members():
            line, value = cursor.line, cursor.value()
            row = value if isinstance(value, dict) else {"value": value}
            if name in row:
                raise FileError("the name is needed for the members' keys; rename it", line, name)
            yield line, {name: key, **row}

    def _columns(self, cursor: JsonCursor) -> _Rows:
        """Yield the rows of an object whose members are arrays, or objects that share an index."""
        start, columns = cursor.line, dict[str, Any]()
        for name in cursor.members():
            if cursor.peek() == "[":
                columns[name] = [value for _, value in cursor.values()]
            elif cursor.peek() == "{":
                columns[name] = {key: cursor.value() for key in cursor.members()}
            else:
                raise FileError("a column must be an array or an object; check --orient", cursor.line, name)
        if all(isinstance(each, dict) for each in columns.values()):
            index = list(dict.fromkeys(chain.from_iterable(columns.values())))
            columns = {name: list(map(each.get, index)) for name, each in columns.items()}
            if index != list(map(str, range(len(index)))):
                columns = {unique_names([*columns, "key"])[-1]: index, **columns}
        if len({(type(each), len(each)) for each in columns.values()}) > 1:
            raise FileError("the columns differ in length or kind; check the file and --orient", start)
        self._findings.unit = "row"
        for number, row in enumerate(zip(*columns.values(), strict=True), 1):
            yield number, dict(zip(columns, row, strict=True))


def _kind(value: Any) -> str:
    return "null" if value is None else _KINDS.get(type(value), "scalar")


def _holds_rows(shape: _Shape) -> bool:
    return shape.kind == "array" and "object" in shape.kinds


def _header(shape: _Shape) -> str | None:
    """Return the member that names the columns of a sibling array of arrays."""
    found = (key for key in _HEADERS if (x := shape.members.get(key)) and 0 < len(x.names) == x.size)
    return next(found, None)


def _resolve(shape: _Shape, path: str) -> _Path:
    """Split a path at the dots that are not part of a key."""
    if path in shape.members:
        return (path,)
    for key, member in shape.members.items():
        if path.startswith(f"{key}."):
            return (key, *_resolve(member, path[len(key) + 1 :]))
    raise FileError(
        f"--records names {path!r}, but the keys there are: {', '.join(islice(shape.members, 20))}"
    )


def _flattened(feature: dict[str, Any], reserved: set[str]) -> dict[str, Any]:
    """Return a GeoJSON feature with a column per property."""
    if not isinstance(properties := feature.get("properties") or {}, dict):
        return feature
    pairs = [(f"properties_{key}" if key in reserved else key, value) for key, value in properties.items()]
    for key, value in feature.items():
        if key not in ("type", "properties"):
            pairs.append((key if key in reserved else f"feature_{key}", value))
    return dict(zip(unique_names(key for key, _ in pairs), (value for _, value in pairs), strict=True))
