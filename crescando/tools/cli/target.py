"""Open the store that ``--db`` names for the SQL and file commands: a directory, a URL or ``:memory:``."""

import argparse
import fnmatch
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from pathlib import Path
from typing import Any

import crescando
from crescando.client.futures.waiting import TIMEOUT_S_DEFAULT, checked_timeout
from crescando.errors import CrescandoError, SpecError
from crescando.tools.cli.clusters import seconds

MEMORY = ":memory:"
_URL_OPTIONS = (
    ("tls", "PATH", "certs", "the client's credentials file or its directory"),
    ("client", "NAME", "app", "the client name, if --tls is a directory"),
    ("transport", "NAME", "tls", "the cluster's transport plug-in"),
)


def add_target(parser: argparse.ArgumentParser, *, required: bool = True) -> None:
    """Add the options that `open_target` reads."""
    group = parser.add_argument_group("store")
    group.add_argument(
        "--db",
        metavar="TARGET",
        required=required,
        default=MEMORY,
        help="a data directory or a crescando:// URL"
        + ("" if required else " (default: a temporary store in memory)"),
    )
    add_url_options(group)
    group.add_argument(
        "--timeout",
        type=seconds,
        metavar="SECONDS",
        help="seconds to wait for each operation (default: as long as the store responds)",
    )


def add_url_options(parser: Any) -> None:
    """Add the options that accompany a cluster's URL to a parser or one of its groups."""
    for name, metavar, default, meaning in _URL_OPTIONS:
        parser.add_argument(
            f"--{name}", metavar=metavar, default=default, help=f"with a URL: {meaning} (default: {default})"
        )


def check_url_options(args: argparse.Namespace, target: str) -> None:
    """Raise `SpecError` if one of those options is set although the target is not a URL."""
    for name, _, default, _ in _URL_OPTIONS:
        if "://" not in target and getattr(args, name) != default:
            # Without its scheme, a cluster's address would become a local directory.
            raise SpecError(
                f"--{name} applies only to a cluster; omit it, or pass --db crescando://HOST:PORT"
            )


def is_missing(target: str) -> bool:
    """Return whether the target is a path that holds no store."""
    from crescando.composition.durability.directory import MARKER

    return target != MEMORY and "://" not in target and not (Path(target).expanduser() / MARKER).exists()


@contextmanager
def open_target(
    args: argparse.Namespace, *, create: bool, only_reads: bool = False, atomic_statements: bool = True
) -> Iterator[crescando.Store[Any]]:
    """Open the store named by ``--db``. A store created here is removed if it ends without tables.

    Raises
    ------
    SpecError
        If the store does not exist and `create` is false, or if an option for a URL has no URL.
    """
    from crescando.cluster.commands import open_directory

    target, timeout_s = args.db, checked_timeout(args.timeout, TIMEOUT_S_DEFAULT)
    options: dict[str, Any] = {"timeout_s": timeout_s, "atomic_statements": atomic_statements}
    check_url_options(args, target)
    opened: Any
    if "://" in target:
        opened = crescando.connect(
            target, tls=args.tls, client=args.client, transport=args.transport, **options
        )
    elif not is_missing(target):
        opened = open_directory(target, only_reads=only_reads, **options)
    elif create:
        opened = _new_store(target, options)
    else:
        raise SpecError(
            f"there is no store at {target!r}; check --db, "
            "or create one with CREATE TABLE or 'crescando load'"
        )
    with opened as store:
        yield store


@contextmanager
def _new_store(target: str, options: dict[str, Any]) -> Iterator[crescando.Store[Any]]:
    """Create a store, and delete it again if it ends without tables and no other process has opened it."""
    from crescando.cluster.commands import open_directory
    from crescando.composition.durability.directory import MARKER

    root = Path(target).expanduser().resolve()
    created = [path for path in (root, *root.parents) if not path.exists()]
    with open_directory(target, **options) as store:
        marker = (root / MARKER).read_bytes()
        try:
            yield store
        finally:
            with suppress(CrescandoError, OSError):
                if not store.tables():
                    store.close()
                    _delete_store(root, marker)
                    for path in created:
                        path.rmdir()


def _delete_store(root: Path, marker: bytes) -> None:
    """Delete the files of a closed store if nobody else has used it. Every open rewrites the marker."""
    from crescando.composition.durability.directory import MARKER, locked
    from crescando.composition.durability.lock import LOCK, PARTICIPANTS, SHARED_LOCK
    from crescando.composition.durability.recovery import Recovery

    if is_missing(str(root)):
        return
    with locked(root) as disk:
        is_unshared = SHARED_LOCK not in disk.names("") and len(disk.names(PARTICIPANTS)) <= 1
        if is_unshared and disk.read(MARKER) == marker and not Recovery([disk], 1).state.tables:
            generations = fnmatch.filter(disk.names(""), "generation-" + "[0-9]" * 6)
            for name in (*generations, PARTICIPANTS, MARKER, LOCK):
                disk.remove(name)
