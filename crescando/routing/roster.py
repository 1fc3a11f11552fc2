"""The roster: the name, address and incarnation of every node of a networked cluster.

It is replicated in the log beside the Config, so it works with any routing plug-in. The leader proposes a
whole roster with the next `version`; of two with the same version, the first takes effect.

Invariants:

- A node runs only the incarnation that the roster has granted to it, and each is granted once in a start.
- A node that has moved does not return to a former address with the files that it left there.
"""

from collections.abc import Iterable
from typing import Literal

from msgspec import Struct
from msgspec.structs import replace

from crescando.levels import FIRST_LEVEL, LEVEL
from crescando.types import ProcessId

Address = tuple[str, int]

Standing = Literal["member", "absent", "left", "removed"]
"""The cluster has started without an absent node. One that has left may join again; a removed one may not."""

FORMER_MAX = 16
"""The number of former addresses that are kept for each node."""


class NodeRecord(Struct, frozen=True, array_like=True):
    """One node of a roster.

    Attributes
    ----------
    incarnation : int
        The last one granted since the cluster started, or 0. Initial processes have 1.
    token : str
        The random name of the operating-system process to which it was granted; see `token_of`.
    former : tuple of (host, port)
        The addresses from which the node has moved.
    has_returned : bool
        Whether it has ever come back after the cluster had started without it.
    """

    role: str
    node: str
    address: Address
    labels: dict[str, str] = {}
    incarnation: int = 0
    token: str = ""
    standing: Standing = "member"
    former: tuple[Address, ...] = ()
    has_returned: bool = False

    @property
    def process(self) -> ProcessId:
        return ProcessId(self.role, self.node, self.incarnation)

    @property
    def location(self) -> str:
        """The address as ``host:port``."""
        return location_of(self.address)

    @property
    def level(self) -> int:
        """The level of the release that the node has last run."""
        level, separator, _ = self.token.partition(":")
        return int(level) if separator and level.isdecimal() else FIRST_LEVEL

    def revoked(self) -> NodeRecord:
        """Return the record without a grant. Its token keeps only the level."""
        return replace(self, incarnation=0, token=self.token[: self.token.find(":") + 1])


class Applicant(Struct, frozen=True, array_like=True):
    """A starting node's claim to its name.

    Attributes
    ----------
    stored_address : (host, port) or None
        The address that the node had according to its data directory.
    replaces : bool
        Whether an operator has confirmed the claim with ``--replace``.
    """

    record: NodeRecord
    stored_address: Address | None = None
    replaces: bool = False


class FoundingSettings(Struct, frozen=True, array_like=True):
    """The settings of a cluster file that determine the first Config."""

    routers: int
    storages: int
    supers: int
    replication: int
    is_durable: bool
    min_replicas: int = 1


class Roster(Struct, frozen=True, array_like=True):
    """The nodes of a cluster.

    Attributes
    ----------
    start : str
        Identifies the start of the whole cluster, after which incarnations are counted from 1.
    epoch : int
        Increases with each such start. Routers of different epochs ignore each other.
    version : int
        The number of changes since that start.
    """

    settings: FoundingSettings
    nodes: tuple[NodeRecord, ...] = ()
    start: str = ""
    epoch: int = 0
    version: int = 0

    def get(self, node: str) -> NodeRecord | None:
        return next((each for each in self.nodes if each.node == node), None)

    def refusal(self, applicant: Applicant) -> str:
        """Return why a node may not take its name, or an empty string."""
        claimed = applicant.record
        held = self.get(claimed.node)
        if held is None or applicant.replaces:
            return ""
        if held.standing == "removed":
            return (
                f"{held.node} was removed from the cluster for good; leave it stopped, or start it once with "
                "--replace to add it again"
            )
        addresses = {claimed.address, applicant.stored_address}
        if held.address in addresses or addresses.isdisjoint(held.former):
            return ""
        return (
            f"{held.node} at {claimed.location} was replaced by {held.node} at {held.location}; leave it "
            "stopped, or stop that one and start this one once with --replace"
        )

    def has_successor(self, process: ProcessId) -> bool:
        """Return whether a later incarnation of a process's node has been granted."""
        held = self.get(process.node)
        return held is not None and held.incarnation > process.incarnation

    def next_incarnation(self, node: str) -> int:
        """Return the incarnation with which a node would join."""
        held = self.get(node)
        return 2 if held is None else max(2, held.incarnation + 1)

    def granted(self, claimed: NodeRecord, incarnation: int) -> Roster:
        """Return the next roster, in which a node has its claimed address and an incarnation."""
        held = self.get(claimed.node) or claimed
        former = tuple(each for each in (*held.former, held.address) if each != claimed.address)
        record = replace(
            claimed,
            incarnation=incarnation,
            standing="member",
            former=former[-FORMER_MAX:],
            has_returned=held.has_returned or held.standing == "absent",
        )
        return self.changed(record)

    def changed(self, record: NodeRecord) -> Roster:
        """Return the next roster, with a new or replaced record."""
        nodes = [*(each for each in self.nodes if each.node != record.node), record]
        nodes.sort(key=lambda each: name_order(each.node))
        return replace(self, nodes=tuple(nodes), version=self.version + 1)


def token_of(random_name: str) -> str:
    """Return the token of a process of this release, from which `NodeRecord.level` is read."""
    return f"{LEVEL}:{random_name}"


def newest(rosters: Iterable[Roster | None]) -> Roster | None:
    """Return the latest of some rosters, if there is one."""
    known = [each for each in rosters if each is not None]
    return max(known, key=lambda each: (each.epoch, each.version, each.start), default=None)


def location_of(address: Address) -> str:
    """Return ``host:port``, with an IPv6 address in brackets."""
    host, port = address
    return f"[{host}]:{port}" if ":" in host else f"{host}:{port}"


def name_order(node: str) -> tuple[str, int, str]:
    """Return the key that sorts node names by role and number, so that s10 follows s9."""
    return node[:1], len(node), node
