"""The wire codec, built for each cluster from the messages that its components declare.

It is a closed union of typed structs: undeclared and malformed messages are refused as a whole. Arrays are
sent as MessagePack extensions, and nothing that could carry code is decoded. The module's `encode`, `decode`
and `decoder_for` are those of a cluster with the built-in components.
"""

from collections.abc import Callable, Iterable, Sequence
from functools import cache, reduce
from operator import or_
from typing import Any

import msgspec
import numpy as np

from crescando.compute.columns.string_heap import StringArray
from crescando.consensus.plugin import Payloads
from crescando.errors import PluginError, RemoteProtocolError
from crescando.process import Declaration
from crescando.registry import Plugin
from crescando.roles.protocol.authorization import mark_denied, permits_of, senders_of
from crescando.roles.protocol.declarations import COMMON, DEFAULT, PAYLOADS, ROUTER
from crescando.types import ProcessId

_DTYPES = tuple(map(np.dtype, ("|b1", "|i1", "|u1", "<i2", "<i4", "<i8", "<u2", "<u4", "<u8", "<f4", "<f8")))
"""The permitted array types. An array's extension code is its type's index here, counted from 1."""

_CODES = {dtype: code for code, dtype in enumerate(_DTYPES, 1)}
_Ext = msgspec.msgpack.Ext


_STRINGS_CODE = 64
"""The extension code of a `StringArray`."""


def _encode_array(value: Any) -> Any:
    if isinstance(value, StringArray):
        return _Ext(_STRINGS_CODE, value.to_wire())
    code = _CODES.get(value.dtype) if isinstance(value, np.ndarray) and value.ndim == 1 else None
    if code is None:
        raise TypeError(f"cannot serialise a value of type {type(value).__qualname__}")
    # The encoder copies directly from the array's buffer.
    return _Ext(code, value.data if value.flags.c_contiguous else value.tobytes())


def _decode_array(code: int, data: memoryview) -> Any:
    if code == _STRINGS_CODE:
        return StringArray.from_wire(bytes(data))
    if not 0 < code <= len(_DTYPES):
        raise ValueError("malformed array")
    # Copy, because a view could be misaligned and would keep the whole message alive.
    return np.frombuffer(bytes(data), _DTYPES[code - 1])


ERROR_CHARS_MAX = 200
"""Maximum length of the decoder's message that an error quotes."""

_ENCODER = msgspec.msgpack.Encoder(enc_hook=_encode_array)

Decode = Callable[[bytes | memoryview], Any]
_Decoder = tuple[Decode, dict[type, Callable[[Any], Any]]]


class WireCodec:
    """Encodes, decodes and authorizes a set of declared messages; raises `TypeError` if one is unusable."""

    def __init__(self, declarations: Sequence[Declaration]) -> None:
        self._tags: dict[str, type] = {}
        for each in declarations:
            config = getattr(each.kind, "__struct_config__", None)
            if config is None or not config.array_like or not isinstance(config.tag, str):
                raise TypeError(
                    f"{each.kind!r} must be a msgspec.Struct with array_like=True and a string tag"
                )
            if config.tag in self._tags:
                raise TypeError(
                    f"the tag {config.tag!r} is declared twice; prefix it with the plug-in's name"
                )
            self._tags[config.tag] = each.kind
        self._permits = permits_of(declarations)
        self._senders = senders_of(declarations)
        self._pack = {each.kind: each.pack for each in declarations if each.pack}
        forms = {each.kind: each.form or each.message for each in declarations}
        unpack = {
            getattr(each.form, "__origin__", each.form): each.unpack for each in declarations if each.unpack
        }

        def decoder_of(kinds: Iterable[type]) -> _Decoder:
            # Without a dec_hook, msgspec itself verifies that array fields hold arrays.
            union = reduce(or_, [forms[kind] for kind in kinds])
            return msgspec.msgpack.Decoder(union, ext_hook=_decode_array).decode, unpack

        # Built at first use: a process needs few of them, and an embedded store none.
        self._decoder = cache(lambda: decoder_of(forms))
        self._decoder_between = cache(lambda roles: decoder_of(self._permits[roles]))

    def encode(self, message: Any) -> bytes:
        """Return a message's bytes."""
        pack = self._pack.get(type(message))
        return _ENCODER.encode(message if pack is None else pack(message))

    def decode(self, data: bytes | memoryview) -> Any:
        """Decode a message from any sender, or raise `RemoteProtocolError`. The result does not refer to
        `data`.
        """
        return _decode(self._decoder(), data)

    def decoder_for(self, sender: ProcessId, receiver: ProcessId, denial: str = "") -> Decode | None:
        """Return the decoder for messages from one process to another, or None if their roles exchange none.

        The decoder refuses a message that the sender's role may not send, or that names another process as
        its sender. `denial` is the reason why the sender may not administer the cluster, or empty if it may;
        see `crescando.roles.protocol.authorization`.
        """
        if (sender.role, receiver.role) not in self._permits:
            return None
        decoder = self._decoder_between((sender.role, receiver.role))

        def decode_permitted(data: bytes | memoryview) -> Any:
            try:
                message = _decode(decoder, data)
            except RemoteProtocolError:
                kind = self._tags.get(_tag_of(data))
                if kind is not None and kind not in self._permits[sender.role, receiver.role]:
                    raise RemoteProtocolError(
                        f"a {sender.role} may not send {kind.__name__} to a {receiver.role}"
                    ) from None
                raise
            sender_of = self._senders.get(type(message))
            if sender_of is not None and sender_of(message) != sender:
                raise RemoteProtocolError(
                    f"a {type(message).__name__} of {sender_of(message)} came from {sender}"
                )
            return mark_denied(message, denial) if denial else message

        return decode_permitted


def codec_for(consensus: Plugin) -> WireCodec:
    """Return the codec of a cluster; raises `PluginError` if the plug-in's declarations are unusable."""
    if consensus.name == "multipaxos":
        return _DEFAULT
    factory = consensus.factory
    try:
        return _codec_with(factory.messages)
    except Exception as error:
        raise PluginError(f"{consensus} does not declare valid messages: {error}") from error


@cache
def _codec_with(declare: Callable[[Payloads], Iterable[Declaration]]) -> WireCodec:
    declared = tuple(declare(PAYLOADS))
    for each in declared:
        if set(each.roles) != {(ROUTER, ROUTER)}:
            raise TypeError(f"{each.kind.__name__} may travel only between routers")
    codec = WireCodec((*declared, *COMMON))
    codec._decoder()  # This verifies the types of the fields.
    return codec


_DEFAULT = WireCodec(DEFAULT)
encode, decode, decoder_for = _DEFAULT.encode, _DEFAULT.decode, _DEFAULT.decoder_for


def encode_any(value: Any) -> bytes:
    """Encode any value that consists of message parts, for comparison or hashing."""
    return _ENCODER.encode(value)


def _decode(decoder: _Decoder, data: bytes | memoryview) -> Any:
    parse, unpackers = decoder
    try:
        message = parse(data)
        unpack = unpackers.get(type(message))
        return message if unpack is None else unpack(message)
    except (msgspec.MsgspecError, ValueError, TypeError, OverflowError, RecursionError) as error:
        # Truncate, because the decoder may quote long content, including row values.
        raise RemoteProtocolError(f"malformed message: {str(error)[:ERROR_CHARS_MAX]}") from None


def _tag_of(data: bytes | memoryview) -> str:
    """Return the tag of an undecodable message: the MessagePack fixstr after the array header, or ""."""
    head = bytes(data[:40])
    at = {0xDC: 3, 0xDD: 5}.get(head[0], 1) if head else 0
    n_bytes = head[at] & 0x1F if at < len(head) and head[at] >> 5 == 0b101 else 0
    return head[at + 1 : at + 1 + n_bytes].decode(errors="replace")
