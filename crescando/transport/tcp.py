"""TCP options that keep a connection responsive on a slow or interrupted link."""

import socket
import sys

UNSENT_BYTES_MAX = 64 << 10
"""Limit on the kernel's unsent data, which urgent frames cannot overtake. Data in flight is not limited."""

RETRANSMIT_S_MAX = 2
"""Limit on TCP's retransmission backoff, which otherwise prolongs an outage by up to its own length."""

_TCP_RTO_MAX_MS = 44 if sys.platform == "linux" else None
"""Available since Linux 6.15; the `socket` module has no name for it."""

_OPTION_MAX = 2**31 - 1


def configure(raw: socket.socket, idle_s: float) -> None:
    """Set the options that the operating system supports, if the socket uses TCP."""
    if raw.family not in (socket.AF_INET, socket.AF_INET6):
        return
    _set(raw, socket.TCP_NODELAY, 1)
    _set(raw, getattr(socket, "TCP_NOTSENT_LOWAT", None), UNSENT_BYTES_MAX)
    is_backoff_limited = _set(raw, _TCP_RTO_MAX_MS, RETRANSMIT_S_MAX * 1000)
    # Without that limit, a new connection recovers sooner than one that has backed off for long.
    unacknowledged_s = idle_s if is_backoff_limited else idle_s / 4
    _set(raw, getattr(socket, "TCP_USER_TIMEOUT", None), int(min(unacknowledged_s * 1000, _OPTION_MAX)))


def _set(raw: socket.socket, option: int | None, value: int) -> bool:
    """Set an option, and return whether it is supported."""
    if option is None:
        return False
    try:
        raw.setsockopt(socket.IPPROTO_TCP, option, value)
    except OSError:
        return False
    return True
