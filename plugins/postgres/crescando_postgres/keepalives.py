"""TCP keepalives, with which the server notices that a client's host has vanished."""

import socket
from contextlib import suppress
from typing import NamedTuple


class TcpSetting(NamedTuple):
    """A run-time parameter that sets a socket option."""

    option: int | None
    """None if the operating system lacks the option."""
    default: int
    """The value that 0 selects."""
    unit: str
    maximum: int
    """The largest value that Linux accepts."""


# macOS has another name for this option.
_KEEPIDLE = getattr(socket, "TCP_KEEPIDLE", getattr(socket, "TCP_KEEPALIVE", None))

# With the usual system defaults, a vanished client would keep its locks for over two hours.
TCP_SETTINGS = {
    "tcp_keepalives_idle": TcpSetting(_KEEPIDLE, 60, "s", 32_767),
    "tcp_keepalives_interval": TcpSetting(getattr(socket, "TCP_KEEPINTVL", None), 10, "s", 32_767),
    "tcp_keepalives_count": TcpSetting(getattr(socket, "TCP_KEEPCNT", None), 6, "", 127),
    "tcp_user_timeout": TcpSetting(getattr(socket, "TCP_USER_TIMEOUT", None), 0, "ms", 2**31 - 1),
}


def enable_keepalives(connection: socket.socket, values: list[str]) -> None:
    """Apply the values of the `TCP_SETTINGS`, as far as the operating system supports them."""
    with suppress(OSError):  # The client may have disconnected.
        connection.setsockopt(socket.SOL_SOCKET, socket.SO_KEEPALIVE, 1)
    for setting, value in zip(TCP_SETTINGS.values(), values, strict=True):
        if setting.option is not None:
            with suppress(OSError):
                connection.setsockopt(socket.IPPROTO_TCP, setting.option, min(int(value), setting.maximum))
