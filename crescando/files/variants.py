"""Convert Parquet's VARIANT values to JSON, following its specifications of the encoding and of shredding.

A variant has two binary fields: ``metadata`` lists the keys of its objects, and ``value`` encodes the rest.
Shredding moves the parts that have an expected type to a field ``typed_value``. For example, a writer that
expects an integer ``a`` can store ``{"a": 1, "b": 2}`` as::

    value: the encoding of {"b": 2}
    typed_value: {a: {value: NULL, typed_value: 1}}
"""

import struct
import uuid
from decimal import Decimal
from functools import cache
from itertools import islice, pairwise
from typing import Any

import pyarrow as pa

from crescando.catalog.datatypes.documents import to_json
from crescando.client.data.arrow_strings import json_string, json_values

_PRIMITIVE, _SHORT_STRING, _OBJECT, _ARRAY = range(4)

# The primitive types, by their numbers in the specification.
_CONSTANTS = {0: "null", 1: "true", 2: "false"}
_NUMBERS = {3: "<b", 4: "<h", 5: "<i", 6: "<q", 7: "<d"}
_DECIMAL_BYTES = {8: 4, 9: 8, 10: 16}
_ARROW_TYPES = {
    11: ("<i", pa.date32()),
    12: ("<q", pa.timestamp("us", "UTC")),
    13: ("<q", pa.timestamp("us")),
    14: ("<f", pa.float32()),
    17: ("<q", pa.time64("us")),
    18: ("<q", pa.timestamp("ns", "UTC")),
    19: ("<q", pa.timestamp("ns")),
}
_BINARY, _STRING, _UUID = 15, 16, 20


def has_variant_fields(kind: Any) -> bool:
    """Return whether an Arrow type can be the storage of variants."""
    names = set(kind.names) if pa.types.is_struct(kind) else set()
    return {"metadata"} < names <= {"metadata", "value", "typed_value"}


def as_json(variants: Any) -> Any:
    """Return variants as an array of Arrow's JSON type. Raises ValueError for a malformed one."""
    keys_of = cache(_keys)
    try:
        keys = [keys_of(each) if each else [] for each in _fields(variants)["metadata"].to_pylist()]
        documents = _documents(variants, keys)
    except (LookupError, struct.error, RecursionError, UnicodeError) as error:
        raise ValueError("the variant is malformed or nested too deeply; write the file again") from error
    return pa.json_().wrap_array(pa.array(documents, pa.string()))


def _fields(group: Any) -> dict[str, Any]:
    return dict(zip(group.type.names, group.flatten(), strict=True))


def _documents(group: Any, keys: list[list[str]]) -> list[str | None]:
    """Merge ``value`` and ``typed_value``, given each row's keys. The result is None if both are NULL."""
    fields = _fields(group)
    values = fields.get("value", pa.nulls(len(group))).to_pylist()
    typed = fields.get("typed_value", pa.nulls(len(group)))
    if pa.types.is_struct(typed.type):
        shredded = _shredded_objects(typed, values, keys)
    elif pa.types.is_nested(typed.type):
        shredded = _shredded_arrays(typed, keys)
    else:
        shredded = json_values(typed).to_pylist()
    return [
        _decode(memoryview(value), own) if document is None and value is not None else document
        for document, value, own in zip(shredded, values, keys, strict=True)
    ]


def _shredded_objects(typed: Any, values: list[bytes | None], keys: list[list[str]]) -> list[str | None]:
    columns = {name: _documents(group, keys) for name, group in _fields(typed).items()}

    def merged(row: int) -> str:
        value = values[row]
        rest = {} if value is None else _members(memoryview(value), keys[row])
        return _object(rest | {name: each for name, column in columns.items() if (each := column[row])})

    return [merged(row) if is_valid else None for row, is_valid in enumerate(typed.is_valid().to_pylist())]


def _shredded_arrays(typed: Any, keys: list[list[str]]) -> list[str | None]:
    lengths = typed.value_lengths().to_pylist()
    repeated = [own for own, length in zip(keys, lengths, strict=True) for _ in range(length or 0)]
    items = (each or "null" for each in _documents(typed.flatten(), repeated))
    return [None if length is None else f"[{','.join(islice(items, length))}]" for length in lengths]


def _object(members: dict[str, str]) -> str:
    return "{" + ",".join(f"{json_string(key)}:{members[key]}" for key in sorted(members)) + "}"


def _keys(metadata: bytes) -> list[str]:
    if metadata[0] & 0x0F != 1:
        raise ValueError(f"version {metadata[0] & 0x0F} of the variant encoding is not supported")
    width = (metadata[0] >> 6) + 1
    (count,), rest = _integers(memoryview(metadata)[1:], 1, width)
    offsets, rest = _integers(rest, count + 1, width)
    return [str(_prefix(rest, stop)[start:], "utf-8") for start, stop in pairwise(offsets)]


def _decode(value: memoryview, keys: list[str]) -> str:
    """Return the JSON of the encoded value at the start of `value`."""
    header, kind = divmod(value[0], 4)
    if kind == _PRIMITIVE:
        return _primitive(header, value[1:])
    if kind == _SHORT_STRING:
        return json_string(str(_prefix(value[1:], header), "utf-8"))
    if kind == _OBJECT:
        return _object(_members(value, keys))
    (count,), rest = _integers(value[1:], 1, 4 if header & 0b100 else 1)
    offsets, rest = _integers(rest, count + 1, (header & 0b11) + 1)
    return "[" + ",".join(_decode(rest[start:stop], keys) for start, stop in pairwise(offsets)) + "]"


def _members(value: memoryview, keys: list[str]) -> dict[str, str]:
    header, kind = divmod(value[0], 4)
    if kind != _OBJECT:
        raise LookupError(kind)
    (count,), rest = _integers(value[1:], 1, 4 if header & 0b1_0000 else 1)
    ids, rest = _integers(rest, count, (header >> 2 & 0b11) + 1)
    offsets, rest = _integers(rest, count + 1, (header & 0b11) + 1)
    # The members need not be stored in the order of their offsets.
    return {keys[key]: _decode(rest[start:], keys) for key, start in zip(ids, offsets, strict=False)}


def _primitive(number: int, data: memoryview) -> str:
    if number in _CONSTANTS:
        return _CONSTANTS[number]
    if number in _NUMBERS:
        return to_json(struct.unpack_from(_NUMBERS[number], data)[0])
    if number in _DECIMAL_BYTES:
        units = int.from_bytes(_prefix(data[1:], _DECIMAL_BYTES[number]), "little", signed=True)
        return f"{Decimal(f'{units}e-{data[0]}'):f}"
    if number in (_BINARY, _STRING):
        (length,), rest = _integers(data, 1, 4)
        content = bytes(_prefix(rest, length))
        return to_json(content if number == _BINARY else content.decode())
    if number == _UUID:
        return to_json(uuid.UUID(bytes=bytes(_prefix(data, 16))))
    layout, kind = _ARROW_TYPES[number]
    return str(json_values(pa.array(struct.unpack_from(layout, data), kind))[0].as_py())


def _integers(data: memoryview, count: int, width: int) -> tuple[list[int], memoryview]:
    """Return the unsigned integers at the start of `data`, and the bytes after them."""
    packed = _prefix(data, count * width)
    numbers = [int.from_bytes(packed[at : at + width], "little") for at in range(0, len(packed), width)]
    return numbers, data[len(packed) :]


def _prefix(data: memoryview, length: int) -> memoryview:
    if len(data) < length:
        raise IndexError(length)
    return data[:length]
