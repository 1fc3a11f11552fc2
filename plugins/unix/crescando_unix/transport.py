"""The transport plug-in ``unix``: a socket file per port, with peers checked by ``SO_PEERCRED``."""

import asyncio
import os
import pwd
import socket
import struct
from collections.abc import Callable, Sequence
from contextlib import ExitStack
from pathlib import Path

from crescando.transport import NetworkContext, StreamTransport
from crescando_unix.directory import SocketDirectory

_UCRED = struct.Struct("iII")


class UnixTransport(StreamTransport):
    """Maps the address ``host:port`` to the socket ``directory/port.sock``.

    Parameters
    ----------
    context : NetworkContext
    directory : str, optional
        An absolute path; ``/tmp/crescando-UID`` by default.
    users : list of str or int
        Names or IDs of other operating-system users whose processes may be peers.
    """

    version = 1

    def __init__(
        self, context: NetworkContext, *, directory: str | None = None, users: Sequence[str | int] = ()
    ) -> None:
        if not hasattr(socket, "SO_PEERCRED") or not Path("/proc/self/fd").is_dir():
            raise OSError("it requires Linux with /proc mounted; use the transport 'tls'")
        if directory is None:
            # Not TMPDIR, which may differ between a service and its clients.
            directory = f"/tmp/crescando-{os.geteuid()}"
        if not isinstance(directory, str) or not Path(directory).is_absolute():
            raise ValueError(f"directory must be an absolute path, not {directory!r}")
        if not isinstance(users, list | tuple):
            raise TypeError(f"users must be a list of user names or IDs, not {users!r}")
        self._users = frozenset({os.geteuid(), *map(_user_id, users)})
        self._directory = SocketDirectory(Path(directory), self._users)
        self._listening = ExitStack()
        super().__init__(context)

    async def start_server(
        self, protocol: Callable[[], asyncio.Protocol], address: tuple[str, int]
    ) -> tuple[asyncio.Server, tuple[str, int]]:
        """Listen on the port's socket file."""
        listener, port = await self._directory.listen(address[1], self._listening)
        server = await self.context.loop.create_unix_server(protocol, sock=listener, backlog=socket.SOMAXCONN)
        return server, (address[0], port)

    async def open_connection(
        self, protocol: Callable[[], asyncio.Protocol], address: tuple[str, int]
    ) -> None:
        """Connect to the port's socket file."""
        await self.context.loop.create_unix_connection(protocol, sock=self._directory.connect(address[1]))

    def check_peer(self, connected: socket.socket) -> str:
        """Return why the peer is refused, or "".

        Its user must be permitted. Without certificates, it must also be this same operating-system process.
        """
        pid, uid, _ = _UCRED.unpack(connected.getsockopt(socket.SOL_SOCKET, socket.SO_PEERCRED, _UCRED.size))
        if uid not in self._users:
            return f"transport plug-in 'unix' does not accept user {uid}; add it to the option 'users'"
        if self.context.credentials is None and pid != os.getpid():
            return "transport plug-in 'unix' accepts no other process without certificates; use store.serve()"
        return ""

    def close(self) -> None:
        """Remove the socket files and close every connection."""
        # Remove first: once a socket is closed, a successor may replace its file.
        self._listening.close()
        super().close()


def _user_id(user: str | int) -> int:
    if type(user) is int and user >= 0:
        return user
    try:
        return pwd.getpwnam(str(user)).pw_uid
    except KeyError:
        raise ValueError(f"user {user!r} does not exist; correct the option 'users'") from None
