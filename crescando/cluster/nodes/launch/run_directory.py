"""The run directory of a cluster that a launcher runs on this host: its lock file and run record.

Invariants:

- The launcher holds an exclusive `flock`, which the kernel releases however the launcher exits.
- The run record is valid only while that lock is held.
- Other commands test the lock in shared mode, so that they do not mistake each other for a launcher.
"""

import fcntl
import os
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path
from typing import IO

import msgspec

from crescando.cluster.nodes.server.lifecycle import STOP_TIMEOUT_S
from crescando.errors import DeadlineError, SpecError

RUN_ROOT = Path(".crescando")
"""The parent of all run directories, relative to the directory in which a cluster was started."""

LAUNCHER_LOG = "launcher.log"
"""The output of a launcher that runs in the background."""

_REQUEST = ".start"

POLL_S = 0.05

LOCK_RETRY_S = 0.3
"""How long to retry the lock, which `is_locked` in another process may hold briefly."""

_LOCK, _RECORD = "lock", "run.json"


class RunRecord(msgspec.Struct, frozen=True):
    """The contents of ``run.json``.

    Attributes
    ----------
    file : str
        The absolute path of the cluster file.
    folder : str
        The launcher's working directory, to which the paths in that file are relative.
    pid : int
        The launcher's PID.
    nodes : dict
        The PID of each running node.
    is_ready : bool
        Whether startup is complete.
    host : str
        Set if the launcher runs only one host of the cluster.
    """

    name: str
    file: str
    folder: str
    pid: int
    nodes: dict[str, int]
    is_ready: bool = False
    host: str = ""


# For the launcher.


def make_folder(folder: Path, name: str) -> Path:
    """Create a run directory; raise `SpecError` if the cluster is running or the path is not writable."""
    if is_locked(folder / name):
        raise _already_running(name)
    try:
        (folder / name).mkdir(parents=True, exist_ok=True)
    except OSError as error:
        raise _not_writable(folder, error) from error
    return folder / name


def lock_folder(folder: Path, name: str) -> IO[str]:
    """Lock a run directory until the returned file is closed.

    Raises `SpecError` if another launcher holds it or it is not writable.
    """
    end_s = time.monotonic() + LOCK_RETRY_S
    try:
        while True:
            folder.mkdir(parents=True, exist_ok=True)
            lock = (folder / _LOCK).open("w")
            if _try_lock(lock, fcntl.LOCK_EX) and _is_same_file(lock, folder / _LOCK):
                # Remove the stale record of a launcher that was killed.
                (folder / _RECORD).unlink(missing_ok=True)
                return lock
            lock.close()
            if time.monotonic() > end_s:
                raise _already_running(name)
            time.sleep(POLL_S)
    except OSError as error:
        raise _not_writable(folder, error) from error


def _already_running(name: str) -> SpecError:
    return SpecError(f"the cluster {name!r} is already running; stop it with: crescando down")


def _not_writable(folder: Path, error: OSError) -> SpecError:
    return SpecError(
        f"{folder} cannot be written: {error.strerror}; start the cluster from a writable directory"
    )


def write_record(folder: Path, record: RunRecord) -> None:
    """Replace the run record atomically, or raise `SpecError`."""
    draft = folder / f"{_RECORD}.new"
    try:
        draft.write_bytes(msgspec.json.encode(record))
        draft.replace(folder / _RECORD)
    except OSError as error:
        raise SpecError(f"{draft} cannot be written: {error.strerror}") from error


def request_start(running: RunRecord, node: str, *, folder: Path = RUN_ROOT) -> None:
    """Ask a launcher to start a node that its cluster file has gained."""
    try:
        (folder / running.name / f"{node}{_REQUEST}").touch()
    except OSError as error:
        raise _not_writable(folder, error) from error


def take_requests(folder: Path) -> set[str]:
    """Return the nodes that `request_start` has named since the last call."""
    nodes = set()
    with suppress(OSError):
        for path in list(folder.glob(f"*{_REQUEST}")):
            path.unlink()
            nodes.add(path.stem)
    return nodes


def remove(folder: Path) -> None:
    """Remove a run directory, except for the logs that are not empty."""
    for path in list(folder.glob("*")):
        with suppress(OSError):
            if path.is_dir():
                shutil.rmtree(path)
            elif path.suffix != ".log" or not path.stat().st_size:
                path.unlink()
    # This fails if logs remain, or if another cluster has a run directory there.
    with suppress(OSError):
        folder.rmdir()
        folder.parent.rmdir()


# For other commands.


def find_running(name: str | None = None, *, folder: Path = RUN_ROOT) -> RunRecord | None:
    """Return the record of the running cluster, if any; raise `SpecError` if several match."""
    found = []
    for record in sorted(folder.glob(f"*/{_RECORD}")):
        with suppress(OSError, msgspec.MsgspecError):
            running = msgspec.json.decode(record.read_bytes(), type=RunRecord)
            if name in (None, running.name) and is_locked(record.parent):
                found.append(running)
    if len(found) > 1:
        names = ", ".join(running.name for running in found)
        raise SpecError(f"several clusters are running in this directory: {names}; select one with -f FILE")
    return found[0] if found else None


def stop_cluster(
    running: RunRecord, timeout_s: float = 3 * STOP_TIMEOUT_S, *, folder: Path = RUN_ROOT
) -> None:
    """Signal a cluster's launcher and wait until it exits, or raise `DeadlineError`."""
    # The lock was held when the record was read, so the PID is the launcher's.
    with suppress(ProcessLookupError):
        os.kill(running.pid, signal.SIGTERM)
    deadline_s = time.monotonic() + timeout_s
    while is_locked(folder / running.name):
        if time.monotonic() > deadline_s:
            raise DeadlineError(
                f"the launcher (PID {running.pid}) did not exit within {timeout_s:.0f} s; kill it, and its "
                "nodes will stop automatically"
            )
        time.sleep(POLL_S)
    # The launcher releases the lock shortly before its interpreter exits.
    while is_alive(running.pid) and time.monotonic() < deadline_s:
        time.sleep(POLL_S)


def is_locked(folder: Path) -> bool:
    """Return whether a live launcher holds a run directory."""
    try:
        with (folder / _LOCK).open() as lock:
            return not _try_lock(lock, fcntl.LOCK_SH)
    except OSError:
        return False


def is_alive(pid: int) -> bool:
    """Return whether a process exists and is not a zombie."""
    try:
        os.kill(pid, 0)
        return Path(f"/proc/{pid}/stat").read_text().rpartition(")")[2].split()[0] != "Z"
    except ProcessLookupError:
        return False
    except OSError:
        # Not every system has /proc.
        return True


def _try_lock(lock: IO[str], kind: int) -> bool:
    try:
        fcntl.flock(lock, kind | fcntl.LOCK_NB)
    except OSError:
        return False
    return True


def _is_same_file(lock: IO[str], path: Path) -> bool:
    """Return whether the path still names the open file; the previous holder may have deleted it."""
    try:
        return os.path.samestat(os.fstat(lock.fileno()), path.stat())
    except FileNotFoundError:
        return False
