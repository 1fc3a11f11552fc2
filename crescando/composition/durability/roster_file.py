"""``roster.json``: the latest roster that a node knows and, on a router, the latest owners of the rows."""

from pathlib import Path

import msgspec

from crescando.common.logs import get_logger
from crescando.composition.durability import format as stored
from crescando.composition.durability.disk import Disk
from crescando.composition.durability.sealed_json import is_intact, sealed
from crescando.errors import DiskError
from crescando.roles.protocol.discovery import Layout
from crescando.routing.roster import Roster

ROSTER = "roster.json"

_log = get_logger(__name__)


class _Content(msgspec.Struct, frozen=True):
    roster: Roster
    layout: Layout | None


class RosterFile:
    """The file of one node; `disk` is None if the node has no data directory.

    An unreadable file counts as missing, because the logs name every node that may hold later writes.
    """

    def __init__(self, disk: Disk | None) -> None:
        self._disk = disk
        self.roster: Roster | None = None
        self.layout: Layout | None = None
        if disk is None or ROSTER not in disk.names(""):
            return
        try:
            if not is_intact(data := disk.read(ROSTER)):
                raise msgspec.DecodeError("its checksum is wrong")
            saved = msgspec.json.decode(data, type=stored.RosterContent)
            content = msgspec.convert(saved, _Content, from_attributes=True)
        except (msgspec.MsgspecError, DiskError, UnicodeError, RecursionError) as error:
            _log.warning("%s is ignored and will be written again: %s", disk.describe(ROSTER), error)
        else:
            self.roster, self.layout = content.roster, content.layout

    def save(self, roster: Roster, layout: Layout | None = None) -> None:
        """Write the file if it has changed. Within one start, a layout is replaced only by a later one."""
        earlier = self.layout if self.roster is not None and self.roster.start == roster.start else None
        if layout is None or (earlier is not None and earlier.position > layout.position):
            layout = earlier
        if self._disk is None or (roster, layout) == (self.roster, self.layout):
            return
        content = msgspec.convert(_Content(roster, layout), stored.RosterContent, from_attributes=True)
        try:
            self._disk.write(ROSTER, sealed(msgspec.json.encode(content)))
        except DiskError as error:
            _log.warning("the roster is no longer stored: %s", error)
            if self.layout is not None:  # Recovery would take it for the latest one.
                Path(self._disk.describe(ROSTER)).unlink(missing_ok=True)
            self._disk = None
        self.roster, self.layout = roster, layout
