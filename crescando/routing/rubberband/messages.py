"""Decode the configuration messages of `Rubberband`: those common to all Configs, and `Reconfigure`."""

import msgspec

from crescando.errors import RemoteProtocolError
from crescando.routing.control import ControlMessage
from crescando.routing.control import Reconfigure as Reconfigure

ConfigMessage = ControlMessage | Reconfigure

_DECODER: msgspec.msgpack.Decoder[ConfigMessage] = msgspec.msgpack.Decoder(ConfigMessage)


def decode_message(payload: bytes) -> ConfigMessage:
    """Decode a configuration message; raises `RemoteProtocolError` if the payload is malformed."""
    try:
        return _DECODER.decode(payload)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise RemoteProtocolError(f"malformed configuration message: {error}") from error
