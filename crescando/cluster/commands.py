"""Open a data directory for a command, which must not exclude the programs that share it."""

import sys
from contextlib import suppress
from functools import partial
from pathlib import Path
from typing import Any

from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT
from crescando.cluster import embedded
from crescando.cluster.closing import close_at_exit
from crescando.cluster.remote import connect
from crescando.cluster.served import served_url
from crescando.cluster.session.store import Store
from crescando.cluster.shared import Participant
from crescando.cluster.sharing_locks import delaying_holders
from crescando.composition.durability.directory import checked_root
from crescando.composition.durability.disk import UnwritableError
from crescando.composition.durability.lock import InUseError
from crescando.spec import ClusterSpec


def open_directory(path: str, *, only_reads: bool = False, **options: Any) -> Store[Any]:
    """Use the store that runs in a directory, or else start one, which others can share.

    A command that `only_reads` instead gets a read-only copy of the rows, and then releases the directory.
    """
    if sys.platform == "win32" or path in ("", ":memory:") or "://" in path:
        return embedded.open(path, **options)
    root = checked_root(path)
    if root.exists():
        with delaying_holders(root) as has_no_holder:
            if has_no_holder and only_reads:
                with suppress(InUseError):
                    return _copy_of(root, options)
            is_served_alone = has_no_holder and served_url(root) is not None
        if is_served_alone:
            return connect(root, **options)
    try:
        return _participate(root, options)
    except UnwritableError:
        if served_url(root) is None:
            raise
    return connect(root, **options)


def _copy_of(root: Path, options: dict[str, Any]) -> Store[Any]:
    cluster = embedded.Cluster(ClusterSpec(), path=root, read_only=True)
    cluster._directory_lock.close()
    return _store(cluster, root, shutdown=cluster.shutdown, read_only=True, **options)


def _participate(root: Path, options: dict[str, Any]) -> Store[Any]:
    spec, timeout_s = ClusterSpec(), options.get("timeout_s", TIMEOUT_S_DEFAULT)
    start = partial(embedded.Cluster, spec, timeout_s=timeout_s, path=root)
    participant = Participant(root, spec, start, timeout_s, is_command=True)
    if (cluster := participant.join()) is not None:
        return _store(cluster, root, shutdown=cluster.shutdown, **options)
    return _store(participant.held, root, shutdown=participant.leave, **options)


def _store(cluster: Any, root: Path, **options: Any) -> Store[Any]:
    store = Store(cluster.default, connect=cluster.connect, cluster=cluster, description=str(root), **options)
    close_at_exit(store)
    return store
