"""What the stored replicas of a cluster contain, as far as the decision to start it depends on them."""

from typing import NamedTuple

from msgspec import Struct

from crescando.types import KeyRange


class LogEnd(NamedTuple):
    """How far a storage node has logged. Within one start of the cluster, it never decreases."""

    incarnation: int
    position: int


class Replica(Struct, frozen=True, array_like=True):
    """The directory of one storage process."""

    name: str
    node: str
    end: LogEnd
    gap: str = ""
    """Why the other logs do not continue its log."""
    is_short: bool = False
    """Whether another log proves that it once reached further."""


class Part(Struct, frozen=True, array_like=True):
    """Rows that the same replicas hold: a key range or, under a routing plug-in, a table."""

    key_range: KeyRange
    table: str
    holders: tuple[Replica, ...]
    """The most advanced one first."""
    owners: tuple[str, ...] = ()
    """The nodes to which the last ring assigns it, including failed ones."""


class Findings(Struct, frozen=True, array_like=True):
    """The result of reading the logs. `members`, `ring` and `replication` are those at `position`."""

    position: int
    members: tuple[str, ...]
    ring: tuple[tuple[str, int], ...]
    replication: int
    replicas: tuple[Replica, ...]
    parts: tuple[Part, ...]
    damage: dict[str, str] = {}
    """The directories that cannot be read, with the errors."""
    indispensable: tuple[str, ...] = ()
    """The absent or unwritable nodes that would be the only owners of some rows after the start."""


def node_of_directory(name: str) -> str:
    """Return the node of a storage process's directory, such as ``s1`` for ``s1.2``."""
    return name.rpartition(".")[0]
