"""The messages that change a `Rubberband` configuration: `routing.control` and ring changes."""

from __future__ import annotations

from typing import TYPE_CHECKING

import msgspec

from crescando.errors import RemoteProtocolError
from crescando.routing.control import ControlMessage, DropChange, MessageId, Ready
from crescando.routing.rubberband.keyspace import Copy, Transformation

if not TYPE_CHECKING:
    from crescando._moved import old_names

    __getattr__ = old_names(__name__)


class Reconfigure(msgspec.Struct, frozen=True, array_like=True, tag="reconfigure"):
    """Begin a change of the keyspace: expand, contract, replace or rebalance (RB13 §6.4).

    Attributes
    ----------
    transformation : Transformation
    copies : tuple of Copy
        The instruction list; see `planner`.
    predecessor : MessageId or None
        The layout that it was planned for; void for any other (RB13 §6.4, footnote 4).
    """

    transformation: Transformation
    copies: tuple[Copy, ...]
    predecessor: MessageId | None


KeyspaceMessage = Reconfigure | Ready | DropChange
ConfigMessage = ControlMessage | Reconfigure

_DECODER: msgspec.msgpack.Decoder[ConfigMessage] = msgspec.msgpack.Decoder(ConfigMessage)


def decode_message(payload: bytes) -> ConfigMessage:
    """Decode a configuration message from a payload.

    Raises
    ------
    RemoteProtocolError
        If the payload is malformed.
    """
    try:
        return _DECODER.decode(payload)
    except (msgspec.MsgspecError, ValueError, RecursionError) as error:
        raise RemoteProtocolError(f"malformed configuration message: {error}") from error
