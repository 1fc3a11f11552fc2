"""The file locks by which the processes that share a directory coordinate. Each ends with its process.

- All *participants* hold ``shared.lock`` in shared mode. The first writes its settings there.
- The *holder* locks the directory itself, and then opens it as any store does. Only the store's own lock
  permits writing, and a paused holder keeps that.
- The holder locks the file with its URL (see `served`), and removes that file to announce its exit.
- A participant is *attached* while it may have requests in flight. It then holds the holder's ``access``
  folder in shared mode, so a holder that gets that lock can stop without interrupting anything.
"""

from __future__ import annotations

import json
import os
from contextlib import ExitStack, closing, suppress
from dataclasses import asdict, fields, is_dataclass
from importlib import import_module
from pathlib import Path

from crescando._clock import time
from crescando.cluster.served import ACCESS, URL, served_url
from crescando.composition.components import Components
from crescando.durability.directory import checked_root
from crescando.durability.disk import unwritable
from crescando.durability.lock import SHARED_LOCK, LockFile, make_directory, replaced
from crescando.errors import DeadlineError, SpecError
from crescando.spec import ClusterSpec

POLL_S = 0.01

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
    """The locks of one participant, which creates the directory if necessary.

    Raises
    ------
    SpecError
        If the other participants have other settings.
    """

    def __init__(self, root: Path, spec: ClusterSpec) -> None:
        settings = settings_of(spec)
        self._root = checked_root(root)
        with ExitStack() as stack:
            try:
                make_directory(root)
                self._directory = stack.enter_context(closing(LockFile(root, os.O_RDONLY | os.O_DIRECTORY)))
                self._members = LockFile(root / SHARED_LOCK, os.O_RDWR | os.O_CREAT | os.O_NOFOLLOW)
                stack.callback(self._members.close)
                agreed = self._enter(settings)
            except OSError as error:
                raise unwritable(str(root), error) from error
            for name, own in settings.items():
                if agreed.get(name) != own:
                    raise SpecError(
                        f"{root} is shared by processes in which {name} is {agreed.get(name)!r}, but here it "
                        f"is {own!r}; use the same, or close the store in all of them first"
                    )
            self.close = stack.pop_all().close

    def _enter(self, settings: dict[str, object]) -> dict[str, object]:
        """Become a participant, and return the settings of the first one."""
        file, deadline_s = self._members, time.monotonic() + SETTINGS_S
        while time.monotonic() < deadline_s:
            if file.try_lock():
                os.ftruncate(file.descriptor, 0)
                os.pwrite(file.descriptor, json.dumps(settings).encode(), 0)
            if file.try_lock(is_shared=True):
                with suppress(ValueError):  # Its writer may have died.
                    if isinstance(agreed := json.loads(file.read()), dict):
                        return agreed
                file.unlock()
            time.sleep(POLL_S)
        raise DeadlineError(
            f"{self._root / SHARED_LOCK} is locked but has no settings; end the processes that use it"
        )

    def check_directory(self) -> None:
        """Raise `DiskError` if the directory has been removed or replaced."""
        with suppress(OSError):
            if os.path.samestat(os.stat(self._root / SHARED_LOCK), os.fstat(self._members.descriptor)):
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

    def is_served(self) -> bool:
        """Return whether a holder accepts clients."""
        return served_url(self._root) is not None

    def announce_exit(self, timeout_s: float) -> bool:
        """As the holder, have the others detach; return whether all have done so in time."""
        directory, deadline_s = self._directory.descriptor, time.monotonic() + timeout_s
        with suppress(OSError), closing(LockFile(ACCESS, os.O_RDONLY, directory)) as folder:
            os.unlink(URL, dir_fd=directory)
            while not folder.try_lock():
                if time.monotonic() > deadline_s:
                    return False
                time.sleep(POLL_S)
        return True

    def resign(self) -> None:
        """Let another participant become the holder."""
        self._directory.unlock()

    def attach(self) -> Attachment | None:
        """Attach to the holder, if it is serving."""
        if not self.is_served():
            return None
        with suppress(FileNotFoundError), ExitStack() as stack:
            # In this order, a URL that is still valid afterwards proves that the folder is its holder's.
            url = stack.enter_context(closing(LockFile(self._root / URL, os.O_RDONLY)))
            folder = stack.enter_context(closing(LockFile(self._root / ACCESS, os.O_RDONLY)))
            attachment = Attachment(url, folder)
            if folder.try_lock(is_shared=True) and attachment.is_served():
                stack.pop_all()
                return attachment
        return None


class Attachment:
    """A participant's claim on one holder."""

    def __init__(self, url: LockFile, folder: LockFile) -> None:
        self._url, self._folder = url, folder
        self.url = url.read().decode(errors="replace")

    def is_served(self) -> bool:
        """Return whether the holder runs, and has not announced its exit."""
        return os.fstat(self._url.descriptor).st_nlink > 0 and not self.has_ended()

    def has_ended(self) -> bool:
        """Return whether the holder has stopped or died."""
        return self._url.try_lock(is_shared=True)

    def close(self) -> None:
        """Detach."""
        self._folder.close()
        self._url.close()
