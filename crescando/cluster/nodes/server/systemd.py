"""The ``sd_notify`` protocol of systemd: one datagram to the socket in ``NOTIFY_SOCKET``."""

import os
import socket

from crescando.common.logs import get_logger

_log = get_logger(__name__)

SEND_S = 5.0


def notify(state: str) -> None:
    """Send a state such as ``READY=1`` to the service manager, if there is one."""
    address = os.environ.get("NOTIFY_SOCKET")
    if not address:
        return
    try:
        with socket.socket(socket.AF_UNIX, socket.SOCK_DGRAM) as channel:
            channel.settimeout(SEND_S)
            # A leading "@" denotes the abstract namespace.
            channel.sendto(state.encode(), "\0" + address[1:] if address[0] == "@" else address)
    except OSError as error:
        _log.warning("cannot notify the service manager at NOTIFY_SOCKET=%s: %s", address, error)
