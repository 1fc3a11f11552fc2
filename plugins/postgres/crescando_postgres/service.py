"""The command as a service: access for backups, reloading, and notifications to systemd."""

from __future__ import annotations

import logging
from typing import TYPE_CHECKING, Any

from crescando._logs import get_logger
from crescando.errors import CrescandoError
from crescando.nodes.server.systemd import notify

if TYPE_CHECKING:
    import crescando
    from crescando_postgres.passwords import Password
    from crescando_postgres.server import Server

_log = get_logger(__name__)
_log.setLevel(logging.INFO)  # The log is the only confirmation of a reload.


def share_directory(store: crescando.Store[Any]) -> None:
    """Let other programs reach an embedded store through its data directory, if it has one."""
    if store.cluster.path is not None:
        try:
            store.serve()
        except (CrescandoError, ImportError) as error:  # Windows lacks fcntl.
            _log.warning("commands such as crescando backup cannot reach this server: %s", error)


def announce(message: str) -> None:
    """Report that the server accepts connections."""
    print(message, flush=True)
    notify("READY=1")


def reload(server: Server, password: Password, read_only_password: Password) -> None:
    """Read the password files and the certificate again, and log the outcome."""
    try:
        server.reload(password=password.current(), read_only_password=read_only_password.current())
    except CrescandoError as error:
        _log.error("reload failed, so the previous passwords and certificate stay in use: %s", error)
    else:
        _log.info("reloaded the passwords%s", " and the certificate" if server.endpoint.tls else "")
