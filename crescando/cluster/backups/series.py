"""The backups in one folder. Each is a manifest, which lists all its *parts*: immutable Parquet files.

Backups share the parts whose rows have not changed. A backup exists once its manifest does, and ends when
that is removed. A *sweep* then removes the parts that no manifest lists.

Object storage has no locks, so two programs can write to one folder at once. These rules protect their parts:

- A writer *announces* itself with a file before it reads a manifest, until it has written its own.
- The name of a new part is unique to its writer.
- A sweep lists the parts, then the announcements, and then the manifests. It does nothing if another writer
  is announced.

For example, A removes the oldest manifest while B takes a backup. If B has announced itself, A leaves the
parts to a later sweep. If B announces itself after A has looked, B cannot find that manifest any more, and
its new parts are not in A's list. If B has already finished, A reads its manifest.
"""

import os
import re
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from datetime import UTC, datetime, timedelta

import msgspec

from crescando.cluster.backups.folders import Folder
from crescando.common.logs import get_logger
from crescando.composition.durability.directory import MARKER, read_marker
from crescando.composition.durability.format import Manifest, Marker
from crescando.composition.durability.manifest import MANIFEST, encode_manifest, read_manifest
from crescando.composition.durability.recovery import generation_path
from crescando.errors import DiskError

MANIFESTS = f"{generation_path(1)}/backup"
PARTS = f"{MANIFESTS}/checkpoint-000001"

SERIES_FORMAT = 11
"""A folder of an earlier format has only one backup, whose manifest has no time in its name."""

ABANDONED = timedelta(days=1)
"""In object storage, a writer that has announced itself this long ago counts as dead."""

SKEW = timedelta(minutes=5)
"""By how much the clock may be behind that which dated the latest backup."""

OTHER_STORE = "already holds the backups of another store; choose a new directory"

_TIME = "%Y%m%dT%H%M%S.%fZ"
_NAME = re.compile(r"(manifest|writer)-(\d{8}T\d{6}\.\d{6}Z)-\w+\.json")

_log = get_logger(__name__)


def time_of(name: str) -> datetime | None:
    """Return the time in the name of a manifest or an announcement."""
    found = _NAME.fullmatch(name)
    return found and datetime.strptime(found[2], _TIME).replace(tzinfo=UTC)


def _names(folder: Folder, kind: str) -> list[str]:
    """Return the names of the manifests or announcements, oldest first."""
    names = folder.names(MANIFESTS)
    timed = [each for each in names if each.startswith(kind) and _NAME.fullmatch(each)]
    return [MANIFEST, *timed] if kind == "manifest" and MANIFEST in names else timed


def manifest_names(folder: Folder) -> list[str]:
    """Return a folder's backups, oldest first; raises `DiskError` if it has none."""
    marker, root = read_marker(folder), folder.describe("")
    if marker is None:
        raise DiskError(root, "is empty or does not exist; specify the directory of a backup")
    if marker.kind != "backup":
        raise DiskError(root, "is not a backup; open the store that owns it and back that up")
    if not (names := _names(folder, "manifest")):
        raise DiskError(root, "holds an incomplete backup; wait for it to finish, or repeat it")
    return names


def load_manifest(folder: Folder, name: str) -> Manifest:
    """Return the manifest of a backup; raises `DiskError` if it is missing or damaged."""
    try:
        return read_manifest(folder, MANIFESTS, name)
    except DiskError as error:
        problem = error.problem.rpartition(";")[0] or error.problem
        raise DiskError(
            error.path, f"{problem}; put the file back, or choose an earlier backup by its time"
        ) from None


class SeriesWriter:
    """Adds one backup to a folder, within `announced`. It must be created before the backup's pin.

    Attributes
    ----------
    name : str
        Unique to this writer, for the names of its parts.
    previous_time : datetime
        That of the latest backup so far.
    """

    def __init__(self, folder: Folder) -> None:
        self.folder, self._format = folder, 0
        self.name = os.urandom(8).hex()
        self._announcement = self._file_name("writer", datetime.now(UTC))
        # The backup must follow those that existed before its pin, even if the clock has been set back.
        times = filter(None, map(time_of, _names(folder, "manifest")))
        self.previous_time = max(times, default=datetime.min.replace(tzinfo=UTC))
        self._earliest = self.previous_time + timedelta.resolution

    def _file_name(self, kind: str, time: datetime) -> str:
        return f"{kind}-{time.strftime(_TIME)}-{self.name}.json"

    @contextmanager
    def announced(self, disk_format: int, store: str) -> Iterator[None]:
        """Prepare the folder for the store with some id. If the block fails, remove its new parts."""
        self._format = disk_format
        with self.folder.writing():
            self._write_marker(store)
            self.folder.write(f"{MANIFESTS}/{self._announcement}", b"{}")
            try:
                if not _names(self.folder, "manifest") or len(_names(self.folder, "writer")) > 1:
                    self._sweep()  # What a killed backup has left may be needed as free space.
                yield
            except BaseException:
                with suppress(DiskError):  # The announcement then stays, and causes a later sweep.
                    self._sweep()
                    self.folder.remove(f"{MANIFESTS}/{self._announcement}")
                raise
            self.folder.remove(f"{MANIFESTS}/{self._announcement}")

    def _write_marker(self, store: str) -> None:
        found, root = read_marker(self.folder), self.folder.describe("")
        if found is not None and found.kind != "backup":
            raise DiskError(root, "already holds a store; choose a new directory")
        if found is None or not _names(self.folder, "manifest"):
            owner = store if self._format >= SERIES_FORMAT else self.name  # There it identifies the backup.
            self.folder.write(MARKER, msgspec.json.encode(Marker(self._format, owner, 1, "backup")))
        elif min(found.format, self._format) < SERIES_FORMAT:
            reason = "was taken" if found.format < SERIES_FORMAT else "cannot be continued"
            raise DiskError(
                root,
                f"already holds a backup that {reason} before the upgrade to version 0.9 was final; "
                "choose a new directory",
            )
        elif found.store != store:
            raise DiskError(root, OTHER_STORE)
        elif self._earliest > datetime.now(UTC) + SKEW:
            path = self.folder.describe(f"{MANIFESTS}/{_names(self.folder, 'manifest')[-1]}")
            raise DiskError(
                path, "is dated in the future; correct this host's clock, or else delete that file"
            )

    def latest(self) -> Manifest | None:
        """Return the manifest of the latest backup, unless there is none or it cannot be read."""
        try:
            names = _names(self.folder, "manifest")
            return read_manifest(self.folder, MANIFESTS, names[-1]) if names else None
        except DiskError as error:
            _log.warning("this backup is a full one, because %s cannot be read", error.path)
            return None

    def publish(self, manifest: Manifest, time: datetime) -> str:
        """Make a backup exist, and return the name of its manifest."""
        sizes = self.folder.sizes(PARTS)
        for file in manifest.files:
            if sizes.get(file.name) != file.size:
                path = self.folder.describe(f"{PARTS}/{file.name}")
                raise DiskError(path, "was changed or removed during the backup; repeat the backup")
        time = max(time, self._earliest)
        name = MANIFEST if self._format < SERIES_FORMAT else self._file_name("manifest", time)
        self.folder.write(f"{MANIFESTS}/{name}", encode_manifest(manifest))
        return name

    def expire(self, keep: int | timedelta) -> None:
        """Remove all but the latest `keep` backups, or those that no restore to the last `keep` needs."""
        names = _names(self.folder, "manifest")
        if isinstance(keep, timedelta):
            # It ends at the previous backup, so that one run with a wrong clock removes none that is recent.
            # The last backup before the period still serves a restore to its beginning.
            end = self.previous_time
            keep = 1 + sum(end - (time_of(each) or end) < keep for each in names)
        for name in names[:-keep]:
            self.folder.remove(f"{MANIFESTS}/{name}")
        if names[:-keep]:
            self._sweep()

    def _sweep(self) -> None:
        unused = set(self.folder.sizes(PARTS))
        others = [each for each in _names(self.folder, "writer") if each != self._announcement]
        since = datetime.now(UTC) - ABANDONED
        if not self.folder.is_exclusive and any((time_of(each) or since) > since for each in others):
            return
        for name in reversed(_names(self.folder, "manifest")):
            if not unused:
                break
            try:
                unused.difference_update(x.name for x in read_manifest(self.folder, MANIFESTS, name).files)
            except DiskError as error:
                _log.warning(
                    "no space is freed while %s cannot be read; remove it if it is damaged", error.path
                )
                return
        for path in (*(f"{PARTS}/{x}" for x in sorted(unused)), *(f"{MANIFESTS}/{x}" for x in others)):
            self.folder.remove(path)
