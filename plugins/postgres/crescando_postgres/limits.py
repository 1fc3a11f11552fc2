"""The limits that bound what clients can make the server hold."""

import math
from dataclasses import dataclass, fields

from crescando.errors import SpecError

MIB = 1 << 20


@dataclass(frozen=True)
class Limits:
    """Resource limits of a server.

    Parameters
    ----------
    max_connections : int
        Authenticated connections. Further logins fail with SQLSTATE 53300.
    max_pending_logins : int
        Connections that have not authenticated yet. A further one replaces the oldest.
    login_timeout_s : float
        Time from connecting to the end of authentication.
    max_message_bytes : int
        Size of one message, such as a statement or its parameters. A larger one closes the connection.
    max_buffered_bytes : int
        Total size of the messages over 64 KiB that are being received or processed.
    stall_timeout_s : float, optional
        Time for which a client may leave its output unread, or pause within a message over 64 KiB. By
        default, only the latter is limited, to five minutes, since other clients may need its buffer.
    """

    max_connections: int = 2000
    max_pending_logins: int = 1000
    login_timeout_s: float = 30.0
    max_message_bytes: int = 64 * MIB
    max_buffered_bytes: int = 512 * MIB
    stall_timeout_s: float | None = None

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if value is None and field.default is None:
                continue
            if not isinstance(value, int | float) or not 0 < value < math.inf:
                raise SpecError(f"{field.name} must be a positive number, not {value!r}")
        if self.max_buffered_bytes < self.max_message_bytes:
            raise SpecError("the limit on buffered input must be at least the limit on one message")
