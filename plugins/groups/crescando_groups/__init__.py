"""Group messaging with ordering guarantees.

Entry points: `local` and `join`, which return `Group` handles. Reading order: contract, member, catalog,
driver, group, then inprocess and network. SC09 and PE02 are the theses listed in
docs/developers/internals/papers.md.
"""

from crescando_groups.contract import Message, View
from crescando_groups.errors import BlockedError, StoppedError
from crescando_groups.group import Group, PeerStatus, Status
from crescando_groups.inprocess import LocalGroups, local
from crescando_groups.network import join
from crescando_groups.settings import Settings

__all__ = [
    "BlockedError",
    "Group",
    "LocalGroups",
    "Message",
    "PeerStatus",
    "Settings",
    "Status",
    "StoppedError",
    "View",
    "join",
    "local",
]
