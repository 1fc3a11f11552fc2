"""Keep the snapshots of a Spark application's frames for as long as the application runs.

Spark plans a read in a short-lived Python worker, and the driver need not even import crescando. The process
that takes a frame's snapshot therefore records the pin in a file, and starts one *keeper* process for the
application. The keeper suspends the leases of the recorded pins. It releases them and exits when Spark has
removed the directory, or when the driver is gone. If it is killed, they end as a dead client's do.
"""

import os
import subprocess
import sys
import tempfile
import threading
import time
from collections.abc import Iterable
from contextlib import suppress
from dataclasses import dataclass, replace
from functools import cache
from pathlib import Path

from msgspec import msgpack

from crescando.client.bulk.part_reader import is_done_within, response_of
from crescando.errors import CrescandoError
from crescando.roles.protocol.pins import KeepPin, PinHeld, PinId, PinTicket, ReleasePin
from crescando.spark.connections import ConnectionInfo, connected
from crescando.spark.files import is_worker, state_directory
from crescando.types import ProcessId

CHECK_S = 0.5
"""Interval at which the keeper checks whether the application still runs."""

KEEP_S = 5.0
"""Interval at which it repeats its requests; shorter than the idle time of a pooled connection."""

TIMEOUT_S = 2.0

PINS_MAX = 1024
"""Only the newest pins are kept, because without the optimizer rule nothing reports the end of a frame."""


@dataclass(frozen=True, slots=True)
class _Record:
    target: ConnectionInfo
    pin: PinId
    holders: tuple[ProcessId, ...]
    lease_s: float


def keep(target: ConnectionInfo, ticket: PinTicket) -> None:
    """Record a pin, and start the application's keeper unless it runs."""
    directory = _directory()
    directory.mkdir(mode=0o700, parents=True, exist_ok=True)
    target = replace(target, tls=os.path.abspath(target.certificate()), shipped=None)
    draft = directory / f"draft-{_name(ticket.pin)}"
    draft.write_bytes(msgpack.encode(_Record(target, ticket.pin, ticket.holders, ticket.lease_s)))
    draft.rename(directory / _name(ticket.pin))
    _start(directory)


def _start(directory: Path) -> None:
    if os.name != "posix":  # The pin then has only its lease.
        return
    import fcntl

    with (directory / "keeper").open("a") as lock, suppress(BlockingIOError):
        fcntl.flock(lock, fcntl.LOCK_EX | fcntl.LOCK_NB)  # The keeper inherits it.
        # The parent of a worker is the driver's JVM, or a daemon that ends with it.
        owner = os.getppid() if is_worker() else os.getpid()
        program = f"import sys; sys.path = sys.argv[3:]; from {__name__} import main; main(*sys.argv[1:3])"
        keeper = subprocess.Popen(
            [sys.executable, "-c", program, str(directory), str(owner), *sys.path],
            stdin=subprocess.DEVNULL,
            stdout=subprocess.DEVNULL,
            stderr=subprocess.DEVNULL,
            pass_fds=[lock.fileno()],
            start_new_session=True,  # Ctrl-C interrupts an action, and not the application.
        )
        threading.Thread(target=keeper.wait, name="crescando-keeper", daemon=True).start()


def discard(pin: PinId) -> None:
    """Remove the record of a pin, if any, so that the keeper releases it."""
    (_directory() / _name(pin)).unlink(missing_ok=True)


def _directory() -> Path:
    return state_directory() or Path(_private_directory().name)


@cache
def _private_directory() -> tempfile.TemporaryDirectory[str]:
    """Return the directory of a Spark Connect client, which has no access to the application's."""
    return tempfile.TemporaryDirectory(prefix="crescando-frames-")


def _name(pin: PinId) -> str:
    return f"pin-{pin.client.incarnation}-{pin.number}"


class Keeper:
    """The pins that are recorded in a directory."""

    def __init__(self, directory: Path) -> None:
        self._directory = directory
        self._records: dict[Path, _Record] = {}
        """Oldest first."""
        self._held_s: dict[PinId, float] = {}
        """When a storage process last confirmed each pin."""

    def read(self) -> None:
        """Add the new records."""
        for path in set(self._directory.glob("pin-*")) - self._records.keys():
            with suppress(FileNotFoundError):
                self._records[path] = record = msgpack.decode(path.read_bytes(), type=_Record)
                self._held_s[record.pin] = time.monotonic()

    def update(self) -> None:
        """Release the discarded pins, leave the oldest and lost ones to their leases, and keep the rest."""
        self._send(self._remove([each for each in self._records if not each.exists()]), None)
        now_s = time.monotonic()
        lost = [path for path, each in self._records.items() if now_s > self._held_s[each.pin] + each.lease_s]
        self._send(self._remove({*lost, *list(self._records)[:-PINS_MAX]}), False)
        self._held_s |= dict.fromkeys(self._send(self._records.values(), True), now_s)

    def close(self) -> None:
        """Release all pins."""
        self._send(self._remove(list(self._records)), None)

    def _remove(self, paths: Iterable[Path]) -> list[_Record]:
        removed = []
        for path in paths:
            path.unlink(missing_ok=True)
            removed.append(self._records.pop(path))
            del self._held_s[removed[-1].pin]
        return removed

    @staticmethod
    def _send(records: Iterable[_Record], is_kept: bool | None) -> set[PinId]:
        """Send `KeepPin`, or `ReleasePin` for None; return the pins that some storage process still holds."""
        by_target: dict[ConnectionInfo, list[_Record]] = {}
        for record in records:
            by_target.setdefault(record.target, []).append(record)
        held = set()
        for target, own in by_target.items():
            with suppress(CrescandoError), connected(target, TIMEOUT_S) as store:
                ask, end_s = store._dispatcher.backend.snapshots.ask, time.monotonic() + TIMEOUT_S
                commands = (ReleasePin(x.pin) if is_kept is None else KeepPin(x.pin, is_kept) for x in own)
                replies = [
                    (command.pin, ask(holder, command))
                    for record, command in zip(own, commands, strict=True)
                    for holder in record.holders
                ]
                for pin, reply in replies:
                    is_done = is_done_within(reply, end_s - time.monotonic())
                    if is_done and isinstance(response_of(reply), PinHeld):
                        held.add(pin)
        return held


def main(directory: str, owner: str) -> None:
    """Run the keeper of a directory while that and the process with the id `owner` exist."""
    keeper, due_s = Keeper(Path(directory)), 0.0
    while True:
        keeper.read()
        if not (os.path.isdir(directory) and _exists(int(owner))):
            return keeper.close()
        if time.monotonic() >= due_s:
            keeper.update()
            due_s = time.monotonic() + KEEP_S
        time.sleep(CHECK_S)


def _exists(process: int) -> bool:
    try:
        os.kill(process, 0)
    except OSError:
        return False
    return True
