"""Spark's per-application directory: files shipped with ``--files``, and state shared on the driver's host.

Spark plans each query in a separate Python process on the driver's host. The directory is the only
thing those processes have in common, and Spark removes it when the application ends.
"""

import os
import tempfile
from collections.abc import Callable, Iterable
from concurrent.futures import ThreadPoolExecutor
from contextlib import suppress
from pathlib import Path
from typing import Any

from msgspec import msgpack

_STATE = ".crescando"


def _roots() -> tuple[Path, ...]:
    """Return the directories that receive shipped files, the application's last; none outside Spark."""
    try:
        from pyspark import SparkContext, SparkFiles
    except ImportError:  # A Spark Connect client has neither.
        return ()
    if not SparkFiles._is_running_on_worker and SparkContext._active_spark_context is None:
        return ()
    root = Path(SparkFiles.getRootDirectory()).absolute()
    # A session with isolated artifacts has a subdirectory of its own.
    is_isolated = root.name == os.environ.get("SPARK_JOB_ARTIFACT_UUID")
    return (root, root.parent) if is_isolated or root.parent.name.startswith("userFiles-") else (root,)


def state_directory() -> Path | None:
    """Return the directory of the shared state, which may not exist yet; None outside Spark."""
    roots = _roots()
    return roots[-1] / _STATE if roots else None


def is_worker() -> bool:
    """Return whether Spark has started this process, to plan a query or to run tasks."""
    return "PYTHON_WORKER_FACTORY_SECRET" in os.environ


def shipped_name(path: str) -> str | None:
    """Return the name under which Spark may have shipped a path: a relative one, or ``SparkFiles.get``'s."""
    given = Path(path)
    if given.is_absolute():
        return next((str(given.relative_to(root)) for root in _roots() if root in given.parents), None)
    return path if given.parts and ".." not in given.parts else None


def shipped_file(name: str) -> Path | None:
    """Return this host's copy of a shipped file, if there is one."""
    return next((root / name for root in _roots() if (root / name).exists()), None)


def shipped_certificate(name: str) -> Path | None:
    """Like `shipped_file`, and make the copy private."""
    path = shipped_file(name)
    if path is not None and path.is_file() and not path.is_symlink():
        # Executors download files with default permissions. If this fails, connecting reports it.
        with suppress(OSError):
            path.chmod(0o600)
    return path


def can_ship() -> bool:
    """Return whether this process is the driver, and not a planner or a Spark Connect client."""
    if not _roots():
        return False
    from pyspark import SparkContext

    return SparkContext._active_spark_context is not None


def ship(chunks: Iterable[bytes]) -> Path:
    """Write a file and send it to the executors, which keep it under its name until the application ends."""
    from pyspark import SparkContext

    directory = _roots()[-1] / _STATE
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    with tempfile.NamedTemporaryFile(dir=directory, prefix="crescando-", delete=False) as file:
        try:
            file.writelines(chunks)
        except BaseException:
            os.unlink(file.name)
            raise
    # A query's own thread would add the file to its session, not to the application.
    with ThreadPoolExecutor(1) as other:
        other.submit(SparkContext.getOrCreate().addFile, file.name).result()
    return Path(file.name)


def recall(key: str) -> Any:
    """Return the value that `once` stored under a key, or None."""
    roots = _roots()
    try:
        return msgpack.decode((roots[-1] / _STATE / key).read_bytes()) if roots else None
    except FileNotFoundError:
        return None


def forget(key: str) -> Any:
    """Remove and return the value that `once` stored under a key, if any."""
    value = recall(key)
    if roots := _roots():
        (roots[-1] / _STATE / key).unlink(missing_ok=True)
    return value


def once[T](key: str, compute: Callable[[], T]) -> T:
    """Return the first value computed for a key on the driver's host; outside Spark, always compute it.

    The value must be plain data.
    """
    roots = _roots()
    if not roots:
        return compute()
    path = roots[-1] / _STATE / key
    if not path.exists():
        path.parent.mkdir(mode=0o700, parents=True, exist_ok=True)
        with tempfile.NamedTemporaryFile(dir=path.parent) as draft:
            draft.write(msgpack.encode(compute()))
            draft.flush()
            # Unlike a rename, a link never replaces the value of a concurrent planner.
            with suppress(FileExistsError):
                os.link(draft.name, path)
    value: T = recall(key)
    return value
