"""A router's record of the sites: their nodes, routers, coordinators (Paxos leaders) and heartbeats."""

from collections.abc import Iterable, Mapping, Sequence

from crescando.consensus import Membership
from crescando.types import ProcessId
from crescando_sites.messages import Beacon, Roster, Site, View


class Directory:
    """The configured sites, and the latest beacon of each. Safety depends only on the configuration."""

    def __init__(self, sites: Mapping[str, Sequence[str]], routers: Sequence[ProcessId]) -> None:
        if not isinstance(sites, Mapping) or len(sites) < 2:
            raise ValueError(
                "sites must list the nodes of at least two sites, such as "
                f"{{east = ['r1', 's1', 'u1'], west = ['r2', 's2', 'u2']}}, not {sites!r}"
            )
        self.names = sorted(sites)
        self.node_sites: dict[str, str] = {}
        for name, nodes in sites.items():
            if not isinstance(nodes, list | tuple) or not all(isinstance(node, str) for node in nodes):
                raise ValueError(f"site {name!r} must be a list of node names, not {nodes!r}")
            for node in nodes:
                if self.node_sites.setdefault(node, name) != name:
                    raise ValueError(
                        f"{node} is in sites {self.node_sites[node]!r} and {name!r}; list it once"
                    )
        self.rosters = {
            name: Roster(name, 0, -1, tuple(each for each in routers if self.site_of(each) == name))
            for name in self.names
        }
        self.coordinators: dict[Site, tuple[ProcessId, Beacon]] = {}
        self.heard_s: dict[Site, float] = {}

    def check_labels(self, labels: Mapping[str, Mapping[str, str]]) -> None:
        """Refuse labels that contradict the lists: a declaration would expel the surviving replicas."""
        for node, own in labels.items():
            if "site" in own and self.node_sites.get(node) != own["site"]:
                listed = f"site {self.node_sites[node]!r}" if node in self.node_sites else "no site"
                raise ValueError(
                    f"{node} has the label site = {own['site']!r} but is listed in {listed}; make them agree"
                )

    def site_of(self, process: ProcessId) -> str:
        """Return the name of a router's site."""
        if process.node not in self.node_sites:
            raise ValueError(f"{process.node} is in no site; add it to one of {', '.join(self.names)}")
        return self.node_sites[process.node]

    def routers_of(self, name: str) -> list[str]:
        """Return the configured router nodes of a site, which are named r1, r2 and so on."""
        return [node for node, home in self.node_sites.items() if home == name and node.startswith("r")]

    def next_term(self, term: int, name: str) -> int:
        """Return a higher term that no other site can use."""
        return (term // len(self.names) + 1) * len(self.names) + self.names.index(name)

    def merge(self, rosters: Iterable[Roster]) -> None:
        """Keep the newest roster of each site."""
        for roster in rosters:
            known = self.rosters[roster.site]
            if (roster.generation, roster.number) > (known.generation, known.number):
                self.rosters[roster.site] = roster

    def on_beacon(self, peer: ProcessId, beacon: Beacon, now_s: float) -> None:
        """Record a coordinator's heartbeat. Of two coordinators, keep the one elected later."""
        self.merge(beacon.rosters)
        known = self.coordinators.get(beacon.site)
        if known is None or (beacon.attempt, peer) >= (known[1].attempt, known[0]):
            self.coordinators[beacon.site], self.heard_s[beacon.site] = (peer, beacon), now_s

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Count a transfer to or from a coordinator as its heartbeat."""
        for site, (coordinator, _) in self.coordinators.items():
            if coordinator == peer:
                self.heard_s[site] = now_s

    def keep(self, view: View) -> None:
        """Forget sites that are not active."""
        self.coordinators = {site: x for site, x in self.coordinators.items() if site in view.sites}
        self.heard_s = {site: x for site, x in self.heard_s.items() if site in view.sites}

    def silent(self, sites: Iterable[Site], now_s: float, limit_s: float) -> tuple[str, ...]:
        """Return the sites whose coordinator has sent no heartbeat for `limit_s`."""
        return tuple(site.name for site in sites if now_s - self.heard_s.setdefault(site, now_s) > limit_s)

    def is_agreed(self, lost: Iterable[str], others: Sequence[Site]) -> bool:
        """Return whether the other survivors suspect the lost sites and form a majority with this one."""
        return 2 * (len(others) + 1) > len(self.names) and all(
            site in self.coordinators and set(lost) <= set(self.coordinators[site][1].suspects)
            for site in others
        )

    def membership(self, view: View | None) -> Membership:
        """Return the routers of the active sites."""
        rosters = [each for each in self.rosters.values() if view is None or view.find(each.site)]
        # The number increases with each term and each change within a site.
        number = ((view.term if view else 0) << 20) + sum(max(0, each.number) for each in rosters)
        return Membership(number, tuple(member for each in rosters for member in each.members))
