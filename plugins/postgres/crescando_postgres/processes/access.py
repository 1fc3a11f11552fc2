"""How the workers reach the store of the main process."""

import argparse
import os
import tempfile
from collections.abc import Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Any

from crescando.certificates import Authority
from crescando.cluster.served import LIFETIME, served_url
from crescando.errors import SpecError
from crescando_postgres.processes.messages import StoreAddress

if TYPE_CHECKING:
    import crescando


@contextmanager
def _protected(folder: str) -> Iterator[None]:
    """Hold the lock on a folder that exempts it from the periodic cleaning of systemd-tmpfiles."""
    import fcntl

    descriptor = os.open(folder, os.O_RDONLY)
    try:
        fcntl.flock(descriptor, fcntl.LOCK_SH)
        yield
    finally:
        os.close(descriptor)


@contextmanager
def store_address(store: crescando.Store[Any], args: argparse.Namespace) -> Iterator[StoreAddress]:
    """Yield the address of a cluster or a served directory. A store in memory is served meanwhile."""
    if "://" in args.db:
        yield StoreAddress(os.fsencode(args.db), os.fsencode(args.tls), args.client, args.transport)
    elif (directory := store.cluster.path) is not None:
        if served_url(directory) is None:
            raise SpecError(f"other processes cannot reach {directory}, as logged above; omit --processes")
        yield StoreAddress(os.fsencode(directory), b"")
    else:
        with tempfile.TemporaryDirectory(prefix="crescando-postgres-") as parent, _protected(parent):
            folder = os.path.join(parent, "certs")  # The authority takes its own lock on this one.
            authority = Authority.create(folder, lifetime=LIFETIME)
            certificate = authority.issue("client/local", "admin/local")
            url = store.cluster.serve("127.0.0.1:0", folder)
            yield StoreAddress(os.fsencode(url), os.fsencode(certificate))
