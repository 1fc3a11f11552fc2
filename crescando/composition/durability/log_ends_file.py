"""``log-ends.json``: how far a router has seen each storage node log, which exposes a later rollback."""

from collections.abc import Mapping

import msgspec

from crescando.common.logs import get_logger
from crescando.composition.durability import format as stored
from crescando.composition.durability.disk import Disk
from crescando.composition.durability.sealed_json import is_intact, sealed
from crescando.errors import DiskError
from crescando.roles.protocol.findings import LogEnd

LOG_ENDS = "log-ends.json"

_log = get_logger(__name__)


class LogEndsFile:
    """The file of one router; `disk` is None on other nodes. A missing or outdated file only proves less."""

    def __init__(self, disk: Disk | None) -> None:
        self._disk = disk
        self._content = stored.LogEnds("", {})
        if disk is None or LOG_ENDS not in disk.names(""):
            return
        try:
            if not is_intact(data := disk.read(LOG_ENDS)):
                raise msgspec.DecodeError("its checksum is wrong")
            self._content = msgspec.json.decode(data, type=stored.LogEnds)
        except (msgspec.MsgspecError, DiskError, UnicodeError, RecursionError) as error:
            _log.warning("%s is ignored and will be written again: %s", disk.describe(LOG_ENDS), error)

    def of(self, start: str) -> dict[str, LogEnd]:
        """Return the log ends in one start of the cluster, by node."""
        if start != self._content.start:
            return {}
        return {node: LogEnd(*end) for node, end in self._content.ends.items()}

    def advance(self, start: str, reported: Mapping[str, LogEnd]) -> bool:
        """Take note of some reports, and return whether the file should be saved."""
        known = self.of(start)
        later = {node: end for node, end in reported.items() if node not in known or end > known[node]}
        if self._disk is None or not later:
            return False
        self._content = stored.LogEnds(start, {**known, **later})
        return True

    def save(self) -> None:
        """Write the file. This blocks."""
        if self._disk is None:
            return
        try:
            self._disk.write(LOG_ENDS, sealed(msgspec.json.encode(self._content)))
        except DiskError as error:
            _log.warning("the progress of the storage nodes is no longer stored: %s", error)
            self._disk = None
