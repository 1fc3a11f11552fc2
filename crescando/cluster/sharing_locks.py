"""The file locks by which the processes that share a directory coordinate. Each ends with its process.

- Each *participant* locks a numbered file in ``participants``, which has its `handover.Status`.
- Programs also hold ``shared.lock`` in shared mode. The first writes its settings there. A command has no
  settings of its own, and accepts any.
- The *holder* locks the directory itself, and then opens it as any store does. Only the store's own lock
  permits writing, and a paused holder keeps that.
- The holder locks the file with its URL (see `served`), and publishes its `handover.Phase` beside it.
"""

import json
import os
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager, suppress
from dataclasses import asdict, fields, is_dataclass
from importlib import import_module
from itertools import count
from pathlib import Path

from crescando.cluster.handover import POLL_S, Exit, Phase, State, Status
from crescando.cluster.served import ACCESS, URL, served_url
from crescando.common.clock import time
from crescando.composition.components import Components
from crescando.composition.durability.directory import (
    DataDirectory,
    check_kind,
    checked_root,
    locked,
    read_marker,
)
from crescando.composition.durability.disk import unwritable
from crescando.composition.durability.local_disk import LocalSource
from crescando.composition.durability.lock import (
    PARTICIPANTS,
    SHARED_LOCK,
    LockFile,
    make_directory,
    replaced,
)
from crescando.composition.durability.ownership import Ownership
from crescando.composition.durability.receipts import OUTCOMES, Outcomes, recovered_receipts
from crescando.composition.durability.recovery import Recovery, generation_path
from crescando.errors import DeadlineError, DiskError, SpecError
from crescando.spec import ClusterSpec, Durability

PHASE, TRANSPORT = f"{ACCESS}/phase", f"{ACCESS}/transport"

SETTINGS_S = 10.0
"""How long an opener waits for the first participant to write its settings."""


def settings_of(spec: ClusterSpec) -> dict[str, object]:
    """Return, as JSON values, everything on which the participants must agree."""
    settings: dict[str, object] = {"the version of crescando": import_module("crescando").__version__}
    for field in fields(spec):
        value = getattr(spec, field.name)
        if is_dataclass(value) and not isinstance(value, type):
            settings.update({f"{field.name}.{name}": each for name, each in asdict(value).items()})
        elif field.name != "scan_threads":  # Its default depends on the cores that a process may use.
            settings[field.name] = value
    for plugin in Components.of(spec).plugins:
        settings[plugin.kind] = f"{plugin.name} (version {plugin.version}, options {plugin.options})"
    decoded: dict[str, object] = json.loads(json.dumps(settings, default=str))
    return decoded


class SharingLocks:
    """The locks of one participant, which creates the directory if necessary. A command has no `spec`.

    Raises
    ------
    SpecError
        If the other participants have other settings.
    """

    def __init__(self, root: Path, spec: ClusterSpec | None) -> None:
        self._root, source = checked_root(root), LocalSource(root)
        if (marker := read_marker(source)) is not None:
            check_kind(source, marker, "embedded")
        with ExitStack() as stack:
            try:
                make_directory(root)
                self._directory = stack.enter_context(closing(LockFile(root, os.O_RDONLY | os.O_DIRECTORY)))
                self._ownership = Ownership(root, self._directory.descriptor)
                if spec is not None:
                    self._agree(stack.enter_context(closing(self._created(SHARED_LOCK))), settings_of(spec))
                self._number, self._status = self._take_number()
                stack.callback(self._status.close)
            except OSError as error:
                raise unwritable(str(root), error) from error
            self.close = stack.pop_all().close
        self._joined_s = time.monotonic()
        self._generation = 0
        """That of this participant's own store, once it has recovered."""

    def _opened(self, path: str, flags: int = os.O_RDONLY) -> LockFile:
        return LockFile(path, flags | os.O_NOFOLLOW, self._directory.descriptor)

    def _created(self, path: str) -> LockFile:
        self._ownership.touch(path)
        return self._opened(path, os.O_RDWR)

    def _take_number(self) -> tuple[int, LockFile]:
        with suppress(FileExistsError):
            self._ownership.create_directory(PARTICIPANTS)
        number = 0
        while not (file := self._created(f"{PARTICIPANTS}/{number}")).try_lock():
            file.close()
            number += 1
        return number, file

    def _agree(self, file: LockFile, settings: dict[str, object]) -> None:
        agreed = self._enter(file, settings)
        for name, own in settings.items():
            if agreed.get(name) != own:
                raise SpecError(
                    f"{self._root} is shared by processes in which {name} is {agreed.get(name)!r}, but here "
                    f"it is {own!r}; use the same, or close the store in all of them first"
                )

    def _enter(self, file: LockFile, settings: dict[str, object]) -> dict[str, object]:
        """Join the programs, and return the settings of the first one."""
        deadline_s = time.monotonic() + SETTINGS_S
        while time.monotonic() < deadline_s:
            if file.try_lock():
                self._write_settings(file, json.dumps(settings).encode())
            if file.try_lock(is_shared=True):
                with suppress(ValueError):  # Its writer may have died.
                    if isinstance(agreed := json.loads(file.read()), dict):
                        return agreed
                file.unlock()
            time.sleep(POLL_S)
        raise DeadlineError(
            f"{self._root / SHARED_LOCK} is locked but has no settings; end the processes that use it"
        )

    def _write_settings(self, file: LockFile, data: bytes) -> None:
        try:
            file.write(data)
        except OSError:  # The disk may be full of what a holder would delete first.
            with locked(self._root) as disk:
                directory = DataDirectory(disk, Durability())
                directory.remove_unreferenced(Recovery([disk], directory.marker.generation))
            file.write(data)

    def check_directory(self) -> None:
        """Raise `DiskError` if the directory has been removed or replaced."""
        with suppress(OSError):
            if os.path.samestat(
                os.stat(self._root / PARTICIPANTS / str(self._number)), os.fstat(self._status.descriptor)
            ):
                return
        raise replaced(self._root)

    def try_to_hold(self) -> bool:
        """Become the holder, unless there is one."""
        return self._directory.try_lock()

    def is_vacant(self) -> bool:
        """Return whether there is no holder. The holder itself must not call this."""
        is_free = self._directory.try_lock(is_shared=True)
        self._directory.unlock()
        return is_free

    def report(self, phase: Phase, state: State) -> None:
        """Publish this participant's status. If the disk is full, the holder does not wait for it."""
        status = Status(phase.generation, phase.pause, state, time.monotonic(), self._joined_s)
        with suppress(OSError):
            self._status.write(status.encode())

    def others(self) -> list[Status]:
        """Return the statuses of the other live participants."""
        found = []
        with suppress(OSError):
            for number in count():
                with closing(self._opened(f"{PARTICIPANTS}/{number}")) as file:
                    is_live = number != self._number and not file.try_lock(is_shared=True)
                    if is_live and (status := Status.decode(file.read())) is not None:
                        found.append(status)
        return found

    # As the holder.

    def report_outcomes(self, recovery: Recovery) -> None:
        """Let the clients of the last holder know what it has logged. If this fails, they report that."""
        self._generation = recovery.generation + 1
        with suppress(OSError), closing(self._opened(_outcomes_of(recovery.generation), os.O_RDWR)) as file:
            if not file.try_lock():  # Some client has it open.
                file.write(recovered_receipts(recovery.replicas))

    def admit(self, transport: str) -> None:
        """Let the others attach, once the store is served."""
        try:
            with closing(self._created(TRANSPORT)) as file:
                file.write(transport.encode())
            self._ownership.touch(_outcomes_of(self._generation))
            self._ownership.touch(PHASE)
            self._publish(Phase(self._generation))
        except OSError as error:
            raise unwritable(str(self._root), error) from error

    def _publish(self, phase: Phase, failure: str = "") -> None:
        # Creating the file here would make the removal of the directory fail.
        with closing(self._opened(PHASE, os.O_RDWR)) as file:
            file.write(phase.encode() + failure.encode(errors="replace"))

    def announce_failure(self, failure: str) -> None:
        """Keep the clients from resending their writes, which would stop the next holder too."""
        with suppress(OSError):
            self._publish(Phase(self._generation), failure)

    def announce_exit(self) -> bool:
        """Wait until the others can do without this holder; return False if one is interrupted."""
        try:
            return Exit(self._generation, self.others, self._publish).run()
        except OSError:  # It serves nobody.
            return True

    def resign(self) -> None:
        """Let another participant become the holder."""
        self._directory.unlock()

    # As a client.

    def attach(self, transport: str) -> Attachment | None:
        """Attach to the holder, if it is serving and not about to exit. It must use the same transport."""
        if served_url(self._root) is None:
            return None
        with suppress(FileNotFoundError), ExitStack() as stack:
            # In this order, a URL that is still valid afterwards proves that the files are its holder's.
            url = stack.enter_context(closing(self._opened(URL)))
            phases = stack.enter_context(closing(self._opened(PHASE)))
            if (phase := Phase.decode(phases.read())) is None or phase.is_paused:
                return None
            with closing(self._opened(TRANSPORT)) as file:
                used = file.read().decode()
            if used and used != transport:  # The next holder may be writing it.
                raise SpecError(
                    f"{self._root} is held by a process with the transport {used!r}, but this one has "
                    f"{transport!r}. Commands always use the default; wait until that process has ended"
                )
            outcomes = stack.enter_context(closing(self._opened(_outcomes_of(phase.generation))))
            outcomes.try_lock(is_shared=True)
            attachment = Attachment(url, phases, outcomes)
            self.report(phase, State.WAITING)  # Either the holder sees this, or its pause is seen here.
            if (phase := attachment.phase()) is not None and not phase.is_paused:
                stack.pop_all()
                return attachment
        return None


def _outcomes_of(generation: int) -> str:
    return f"{generation_path(generation)}/{OUTCOMES}"


class Attachment:
    """A participant's open files of one holder, which stay readable after their deletion."""

    def __init__(self, url: LockFile, phases: LockFile, outcomes: LockFile) -> None:
        self._url, self._phases, self._outcomes = url, phases, outcomes
        self.url = url.read().decode(errors="replace")

    def phase(self) -> Phase | None:
        """Return the holder's phase, or None if it has stopped, has died or has lost its directory."""
        if not os.fstat(self._url.descriptor).st_nlink or self._url.try_lock(is_shared=True):
            return None
        return Phase.decode(self._phases.read())

    def failure(self) -> str:
        """Return why the holder's store has stopped, if it has failed."""
        return Phase.decode_failure(self._phases.read())

    def outcomes(self) -> Outcomes:
        """Return what the holder has logged. This is known once a later holder serves."""
        return Outcomes(self._outcomes.read())

    def close(self) -> None:
        """Detach."""
        for file in self._url, self._phases, self._outcomes:
            file.close()


@contextmanager
def delaying_holders(root: Path) -> Iterator[bool]:
    """Yield whether a directory has no holder. If so, participants wait for the block instead of failing."""
    try:
        directory = LockFile(root, os.O_RDONLY | os.O_DIRECTORY)
    except OSError as error:
        raise DiskError(str(root), f"cannot be read: {error.strerror}; check its permissions") from error
    with closing(directory):
        yield directory.try_lock(is_shared=True)
