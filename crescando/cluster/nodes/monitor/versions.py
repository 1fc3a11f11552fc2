"""The versions of a cluster's nodes and clients, and the state of its upgrade."""

from collections import defaultdict
from collections.abc import Iterator, Mapping
from dataclasses import dataclass
from typing import Any

from crescando.cluster.nodes.monitor.problems import Problem
from crescando.levels import FIRST_LEVEL, PREVIOUS_LEVEL, release_of
from crescando.roles.protocol.discovery import NodeStatus


@dataclass(frozen=True, slots=True)
class Versions:
    """What the responding nodes report.

    Attributes
    ----------
    level : int or None
        The cluster's level; None if no router has responded.
    supported_level : int
        The highest level that the release of any node supports.
    nodes, clients : dict
        The names for each version.
    """

    level: int | None
    supported_level: int
    nodes: Mapping[str, list[str]]
    clients: Mapping[str, list[str]]

    @classmethod
    def of(cls, replies: Mapping[str, NodeStatus]) -> Versions:
        """Summarize the replies, which are given by node name."""
        nodes, clients = defaultdict[str, list[str]](list), defaultdict[str, list[str]](list)
        for node, reply in replies.items():
            nodes[reply.version].append(node)
        for version, name in sorted({(x.version, x.name) for each in replies.values() for x in each.clients}):
            clients[version].append(name)
        return cls(
            level=max((each.cluster_level for each in replies.values() if each.config), default=None),
            supported_level=max((each.level for each in replies.values()), default=0),
            nodes=dict(sorted(nodes.items())),
            clients=dict(clients),
        )

    @property
    def is_pending(self) -> bool:
        """Whether some node runs a release to which the cluster has not been upgraded for good."""
        return self.level is not None and self.level < self.supported_level

    def warnings(self) -> Iterator[Problem]:
        if len(self.nodes) > 1:
            yield Problem(
                "mixed_versions",
                f"the nodes run different versions: {_listed(self.nodes)}",
                "with the newer version, run 'crescando upgrade', and then 'crescando upgrade finalize'"
                if self.is_pending
                else "restart the other nodes on the newest of these versions",
            )
        elif self.is_pending and self.level is not None:
            yield Problem(
                "upgrade_pending",
                f"the upgrade from {release_of(self.level)} to {next(iter(self.nodes))} is not finalized, so "
                "clients of the new version are refused",
                "run 'crescando upgrade finalize', after which no host can be rolled back",
            )
        if refused := self.clients.get(release_of(FIRST_LEVEL)):
            yield Problem(
                "mixed_versions",
                f"these clients run the unsupported version {release_of(FIRST_LEVEL)}: {', '.join(refused)}",
                f"upgrade them to {release_of(PREVIOUS_LEVEL)} or later",
            )

    def lines(self) -> Iterator[str]:
        """Yield the summary for ``crescando status``."""
        if len(self.nodes) == 1:
            yield f"nodes run crescando {next(iter(self.nodes))}"
        if self.clients:
            yield f"clients run crescando {_listed(self.clients)}"

    def to_json(self) -> dict[str, Any]:
        return {
            "level": self.level,
            "is_upgrade_pending": self.is_pending,
            "nodes": self.nodes,
            "clients": self.clients,
        }


def _listed(names_by_version: Mapping[str, list[str]]) -> str:
    return " and ".join(f"{version} ({', '.join(names)})" for version, names in names_by_version.items())
