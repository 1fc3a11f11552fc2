"""The messages of the PostgreSQL protocol, version 3.

The ``parse_*`` functions take the body of a frontend message, without its kind and length. They raise
``PgError`` with SQLSTATE 08P01 for a malformed body and 22021 for a string that is not UTF-8. The other
functions and the byte constants give complete backend messages.
"""

import struct
from functools import lru_cache
from typing import TYPE_CHECKING, NamedTuple

from crescando_postgres.errors import PgError

if TYPE_CHECKING:
    from collections.abc import Sequence

    from crescando_postgres.types import ResultField

# Kinds of frontend messages.
BIND, CLOSE, DESCRIBE, EXECUTE, FLUSH, FUNCTION_CALL, PARSE, QUERY, SYNC, TERMINATE = b"BCDEHFPQSX"
COPY_DATA, COPY_DONE, COPY_FAIL, PASSWORD = b"dcfp"

# What a Describe or Close message names.
STATEMENT, PORTAL = b"SP"

_UINT16 = struct.Struct("!H")
_INT32 = struct.Struct("!i")
_UINT32 = struct.Struct("!I")
_FIELD = struct.Struct("!IhIhih")

_CACHED_BYTES = 256


class Parse(NamedTuple):
    name: str
    text: str
    parameter_oids: tuple[int, ...]


class Bind(NamedTuple):
    """``parameter_formats`` has one entry per parameter; ``result_formats`` still needs `expand_formats`."""

    portal: str
    statement: str
    parameter_formats: tuple[int, ...]
    parameters: list[bytes | None]
    result_formats: tuple[int, ...]


def _malformed(name: str) -> PgError:
    return PgError("08P01", f"invalid {name} message format")


def _string(body: bytes, start: int, name: str) -> tuple[str, int]:
    """The NUL-terminated string at ``start``, and the offset after it."""
    end = body.find(0, start)
    if end < 0:
        raise _malformed(name)
    try:
        return body[start:end].decode(), end + 1
    except UnicodeDecodeError as error:
        byte = error.object[error.start]
        raise PgError("22021", f'invalid byte sequence for encoding "UTF8": 0x{byte:02x}') from None


def _only_string(body: bytes, start: int, name: str) -> str:
    value, end = _string(body, start, name)
    if end != len(body):
        raise _malformed(name)
    return value


def _formats(body: bytes, start: int) -> tuple[tuple[int, ...], int]:
    (count,) = _UINT16.unpack_from(body, start)
    if not count:
        return (), start + 2
    formats = struct.unpack_from(f"!{count}H", body, start + 2)
    if max(formats) > 1:
        raise PgError("22023", f"unsupported format code: {max(formats)}")
    return formats, start + 2 + 2 * count


def expand_formats(formats: tuple[int, ...], count: int, what: str = "result") -> tuple[int, ...]:
    """One format code for each of ``count`` values: no code means text, and a single code applies to all."""
    if len(formats) == count:
        return formats
    if len(formats) <= 1:
        return (formats or (0,)) * count
    values = "columns" if what == "result" else "parameters"
    raise PgError("08P01", f"bind message has {len(formats)} {what} formats but {count} {values}")


def parse_query(body: bytes) -> str:
    return _only_string(body, 0, "Query")


def parse_parse(body: bytes) -> Parse:
    name, offset = _string(body, 0, "Parse")
    text, offset = _string(body, offset, "Parse")
    count = int.from_bytes(body[offset : offset + 2])
    if len(body) != offset + 2 + 4 * count:
        raise _malformed("Parse")
    return Parse(name, text, struct.unpack_from(f"!{count}I", body, offset + 2))


def parse_bind(body: bytes) -> Bind:
    # The bytes before and after the values are the same in every execution, so their meaning is cached.
    try:
        offset = body.index(0, 1 if not body[0] else body.index(0) + 1) + 1
        offset += 4 + 2 * (body[offset] << 8 | body[offset + 1])
    except ValueError, IndexError:
        offset = len(body)
    is_short = offset <= _CACHED_BYTES and body[offset - 2 : offset - 1] == b"\0"  # Under 256 parameters.
    portal, statement, formats = (_cached_head if is_short else _bind_head)(body[:offset])
    parameters: list[bytes | None] = []
    try:
        for _ in formats:
            (size,) = _INT32.unpack_from(body, offset)
            offset += 4
            if size >= 0:
                # A size beyond the end of the body fails the next step.
                parameters.append(body[offset : offset + size])
                offset += size
            elif size == -1:
                parameters.append(None)
            else:
                raise _malformed("Bind")
    except struct.error:
        raise _malformed("Bind") from None
    results = (_cached_tail if len(body) - offset <= _CACHED_BYTES else _bind_tail)(body[offset:])
    return Bind(portal, statement, formats, parameters, results)


def _bind_head(head: bytes) -> tuple[str, str, tuple[int, ...]]:
    """The portal, the statement and the format of each parameter."""
    portal, offset = _string(head, 0, "Bind")
    statement, offset = _string(head, offset, "Bind")
    try:
        formats, offset = _formats(head, offset)
        (count,) = _UINT16.unpack_from(head, offset)
    except struct.error:
        raise _malformed("Bind") from None
    return portal, statement, expand_formats(formats, count, "parameter")


def _bind_tail(tail: bytes) -> tuple[int, ...]:
    """The formats of the result."""
    try:
        formats, offset = _formats(tail, 0)
    except struct.error:
        raise _malformed("Bind") from None
    if offset != len(tail):
        raise _malformed("Bind")
    return formats


_cached_head, _cached_tail = lru_cache(maxsize=4096)(_bind_head), lru_cache(maxsize=256)(_bind_tail)


def _target(body: bytes, name: str) -> tuple[int, str]:
    if not body or body[0] not in (STATEMENT, PORTAL):
        raise _malformed(name)
    return body[0], _only_string(body, 1, name)


def parse_describe(body: bytes) -> tuple[int, str]:
    """``STATEMENT`` or ``PORTAL``, and its name."""
    return (PORTAL, "") if body == b"P\0" else _target(body, "Describe")


def parse_close(body: bytes) -> tuple[int, str]:
    """``STATEMENT`` or ``PORTAL``, and its name."""
    return _target(body, "Close")


def parse_execute(body: bytes) -> tuple[str, int]:
    """The portal and the row limit, which is 0 for all rows."""
    if body == b"\0\0\0\0\0":  # What drivers usually send.
        return "", 0
    portal, offset = _string(body, 0, "Execute")
    if len(body) != offset + 4:
        raise _malformed("Execute")
    return portal, max(0, _INT32.unpack_from(body, offset)[0])


def parse_copy_fail(body: bytes) -> str:
    return _only_string(body, 0, "CopyFail")


def parse_startup(body: bytes) -> dict[str, str]:
    """The parameters of a StartupMessage; ``body`` begins after the protocol version."""
    parameters: dict[str, str] = {}
    name, offset = _string(body, 0, "startup")
    while name:
        parameters[name], offset = _string(body, offset, "startup")
        name, offset = _string(body, offset, "startup")
    if offset != len(body):
        raise _malformed("startup")
    return parameters


def parse_sasl_initial_response(body: bytes) -> tuple[str, bytes]:
    """The mechanism and the client's first message."""
    mechanism, offset = _string(body, 0, "SASLInitialResponse")
    response = body[offset + 4 :]
    if body[offset : offset + 4] != _INT32.pack(len(response)):
        raise _malformed("SASLInitialResponse")
    return mechanism, response


def message(kind: bytes, body: bytes = b"") -> bytes:
    """Frame ``body`` as a message of ``kind``."""
    return kind + _INT32.pack(len(body) + 4) + body


def _terminated(value: str) -> bytes:
    # Names and error messages may quote users' strings, where a NUL would begin another field.
    return value.replace("\0", "\\0").encode(errors="backslashreplace") + b"\0"


PARSE_COMPLETE = message(b"1")
BIND_COMPLETE = message(b"2")
CLOSE_COMPLETE = message(b"3")
NO_DATA = message(b"n")
EMPTY_QUERY_RESPONSE = message(b"I")
PORTAL_SUSPENDED = message(b"s")
COPY_OUT_DONE = message(b"c")
READY_IDLE = message(b"Z", b"I")
READY_IN_TRANSACTION = message(b"Z", b"T")
READY_FAILED = message(b"Z", b"E")
AUTHENTICATION_OK = message(b"R", _INT32.pack(0))


def authentication_sasl(mechanisms: Sequence[str]) -> bytes:
    return message(b"R", _INT32.pack(10) + b"".join(map(_terminated, mechanisms)) + b"\0")


def authentication_sasl_continue(data: bytes) -> bytes:
    return message(b"R", _INT32.pack(11) + data)


def authentication_sasl_final(data: bytes) -> bytes:
    return message(b"R", _INT32.pack(12) + data)


def backend_key_data(process_id: int, secret: bytes) -> bytes:
    return message(b"K", _INT32.pack(process_id) + secret)


def negotiate_protocol_version(version: int, unknown_options: Sequence[str]) -> bytes:
    return message(
        b"v", struct.pack("!II", version, len(unknown_options)) + b"".join(map(_terminated, unknown_options))
    )


def parameter_status(name: str, value: str) -> bytes:
    return message(b"S", _terminated(name) + _terminated(value))


@lru_cache(maxsize=256)
def command_complete(tag: str) -> bytes:
    return message(b"C", tag.encode() + b"\0")


def parameter_description(oids: Sequence[int]) -> bytes:
    return message(b"t", _UINT16.pack(len(oids)) + b"".join(map(_UINT32.pack, oids)))


def row_description(fields: Sequence[ResultField], formats: Sequence[int] = ()) -> bytes:
    """``formats`` has one code per field, or is empty for text."""
    parts = [_UINT16.pack(len(fields))]
    for field, code in zip(fields, formats or (0,) * len(fields), strict=True):
        parts += (
            _terminated(field.name),
            _FIELD.pack(*field.origin, field.oid, field.size, field.typmod, code),
        )
    return message(b"T", b"".join(parts))


def _copy_response(kind: bytes, n_columns: int, is_binary: bool) -> bytes:
    return message(kind, bytes([is_binary]) + _UINT16.pack(n_columns) + _UINT16.pack(is_binary) * n_columns)


def copy_in_response(n_columns: int, is_binary: bool = False) -> bytes:
    return _copy_response(b"G", n_columns, is_binary)


def copy_out_response(n_columns: int, is_binary: bool = False) -> bytes:
    return _copy_response(b"H", n_columns, is_binary)


def copy_data(data: bytes) -> bytes:
    return message(b"d", data)


def _report(kind: bytes, error: PgError, severity: str, schema: str = "public") -> bytes:
    fields = (
        (b"S", severity),
        (b"V", severity),
        (b"C", error.sqlstate),
        (b"M", error.message or "unknown error"),
        (b"D", error.detail),
        (b"H", error.hint),
        (b"P", str(error.position or "")),
        (b"W", error.context),
        (b"R", error.routine),
        (b"s", schema if error.table else ""),
        (b"t", error.table),
        (b"c", error.column),
        (b"n", error.constraint),
    )
    return message(kind, b"".join(code + _terminated(value) for code, value in fields if value) + b"\0")


def error_response(error: PgError, severity: str = "", schema: str = "public") -> bytes:
    """``severity`` overrides that of ``error``, and ``schema`` is that of its table."""
    return _report(b"E", error, severity or error.severity, schema)


def notice_response(notice: PgError) -> bytes:
    """``notice.severity`` is WARNING or NOTICE."""
    return _report(b"N", notice, notice.severity)
