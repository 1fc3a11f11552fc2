"""The consensus plug-in ``sites``: one router's part in hierarchical atomic broadcast (FP00).

Each site runs Multi-Paxos, whose leader is the site's coordinator. The primary coordinator orders an `Append`
in its own site and forwards it; each backup coordinator orders it in its site and replies `Stored`.
Heartbeats and read rounds (leadership checks) take the same path. A site acts only on what it has ordered, so
its two coordinators during an election cannot contradict each other. Unlike in FP00, a value is learned only
when every active site has it, so any survivor can become primary.

A `View` lists the active sites, primary first, and is numbered by its term; the other sites are *lost*. Sites
are dropped on an operator's command, or when a majority of all sites finds them silent (never, with two
sites). The first survivor then orders a `Claim` of the new view, which is *established* once all its sites
have adopted it. Coordinators announce their views in `Beacon` messages.
"""

import math
from collections import deque
from collections.abc import Mapping, Sequence
from dataclasses import replace
from typing import Any

from crescando.consensus import (
    EPOCH_SHIFT,
    Ballot,
    BroadcastOutput,
    Change,
    ConsensusContext,
    Membership,
    MultiPaxos,
)
from crescando.types import ProcessId
from crescando_sites.directory import Directory
from crescando_sites.log import SiteLog
from crescando_sites.messages import (
    Append,
    Beacon,
    Claim,
    RejoinRequest,
    Roster,
    Site,
    SiteSnapshot,
    Stored,
    View,
    declare,
)
from crescando_sites.primary import Primary

TERM_SHIFT = 20
"""Ballots order by epoch, term and the attempt within the site, which has this many bits."""

SPARE_INSTANCES = 4
"""Room in a site's window for heartbeats and claims."""


class Sites:
    """The consensus plug-in ``sites``.

    Parameters
    ----------
    context : ConsensusContext
    sites : mapping of str to list of str
        The routers, storage nodes and supervisors of each site.
    primary : str, optional
        The initial primary site; by default the first in alphabetical order.
    window : int
        Maximum number of batches in flight between sites.
    disaster_s : float
        Silence after which a majority of the sites declares a site lost.
    """

    messages = staticmethod(declare)

    def __init__(
        self,
        context: ConsensusContext,
        sites: Mapping[str, Sequence[str]],
        primary: str | None = None,
        window: int = 32,
        disaster_s: float = 10.0,
    ) -> None:
        self._directory = directory = Directory(sites, context.membership.members)
        directory.check_labels(context.labels)
        self.me, self._context, self._timing = context.me, context, context.timing
        self._name = directory.site_of(self.me)
        primary = directory.names[0] if primary is None else primary
        if primary not in directory.names:
            raise ValueError(f"primary must be one of {', '.join(directory.names)}, not {primary!r}")
        if type(window) is not int or window < 1:
            raise ValueError(f"window must be a positive integer, not {window!r}")
        if not isinstance(disaster_s, int | float) or not disaster_s >= 2 * self._timing.election_s:
            raise ValueError(f"disaster_s must be at least twice consensus.election_s, not {disaster_s!r}")
        self._window, self._disaster_s = window, disaster_s
        view = None
        if self.me in context.membership.members:
            if empty := [name for name, roster in directory.rosters.items() if not roster.members]:
                raise ValueError(f"site {empty[0]!r} has no founding router; add one to its nodes")
            view = View(0, tuple(map(Site, sorted(directory.names, key=lambda name: name != primary))))
        self._log = SiteLog(self._name, view, context.learned if view else 0)
        self._site = view.find(self._name) if view else None
        # The site's Multi-Paxos member.
        self._local = self._make_local(directory.rosters[self._name].members)
        self._applied = 0  # The last instance applied from the site's own log.
        self._primary: Primary | None = None
        self._claim: Claim | None = None
        self._inbox: deque[Append[Any] | SiteSnapshot[Any, Any]] = deque()  # From the primary, to order here.
        self._connected: dict[ProcessId, None] = {}
        self._rejoining: dict[str, ProcessId] = {}
        self._declared: set[str] = set()  # Sites that an operator has declared lost.
        self._announced: object = None  # The state at the last `_tick`.
        self._now_s, self._tick_at_s = 0.0, -math.inf
        self._out: BroadcastOutput[Any] = BroadcastOutput()
        self._is_excluded = False
        self._transferring_until_s = -math.inf  # Until when a transfer within this site counts as running.
        self._recovered_at_s = -math.inf  # When all connections should work again after an outage.
        self.membership = directory.membership(view)
        self.round = 0

    def _make_local(self, members: tuple[ProcessId, ...]) -> MultiPaxos | None:
        if not members:
            return None
        timing = replace(self._timing, window=self._window + SPARE_INSTANCES)
        return MultiPaxos(replace(self._context, membership=Membership(0, members), timing=timing, learned=0))

    # State that the router reads.

    @property
    def ballot(self) -> Ballot:
        """The highest ballot that this site has ordered."""
        return self._log.ballot

    @property
    def learned(self) -> int:
        """The last global instance that has been output."""
        return self._log.committed

    @property
    def is_leader(self) -> bool:
        """Whether this router coordinates the primary site."""
        primary, local = self._primary, self._coordinating
        return primary is not None and local is not None and primary.ballot == self._ballot_in(primary.view)

    @property
    def leader(self) -> ProcessId | None:
        """The primary coordinator, or None if it is not responding."""
        view, node = self._log.view, self._log.ballot.node
        if self.is_leader:
            return self.me
        if view is None or self._local is None or node not in self._connected:
            return None
        if view.sites[0] == self._site:
            return node if self._local.leader == node else None
        return None if self._directory.silent(view.sites[:1], self._now_s, self._timing.election_s) else node

    @property
    def peers(self) -> tuple[ProcessId, ...]:
        """The other routers of all active sites."""
        local = self._local.peers if self._local else ()
        return tuple(each for each in dict.fromkeys((*self.membership.members, *local)) if each != self.me)

    @property
    def former(self) -> tuple[ProcessId, ...]:
        """Removed routers, including those of lost sites, which must learn that they have to stop."""
        lost = (member for name in self._lost for member in self._directory.rosters[name].members)
        return (*lost, *(self._local.former if self._local else ()))

    @property
    def is_dismissed(self) -> bool:
        """Whether this router or its site was removed."""
        return self._is_excluded or (self._local is not None and self._local.is_dismissed)

    @property
    def answered_round(self) -> int:
        """The highest read round that every site has confirmed."""
        return self._primary.answered_round if self._primary and self.is_leader else 0

    @property
    def lost_nodes(self) -> tuple[str, ...]:
        """The nodes of lost sites, which the supervisors expel."""
        lost = self._lost if self._is_established else ()
        return tuple(node for node, home in self._directory.node_sites.items() if home in lost)

    @property
    def problem(self) -> tuple[str, str] | None:
        """A message and a hint for ``crescando status``; only coordinators report."""
        if self._coordinating is None:
            return None
        if silent := self._silent(self._timing.election_s):
            return (
                f"WRITES WAIT: site {self._name} cannot reach a coordinator of site {', '.join(silent)}",
                "restore the connection; if the site is certainly down, or its routers have restarted, run: "
                f"crescando consensus declare-lost {' '.join(silent)}",
            )
        if self._lost and self.is_leader:
            return (
                f"SITE LOST: the store runs without site {', '.join(self._lost)}; {self._name} is primary",
                "to bring a site back, start all its routers, then its other nodes",
            )
        return None

    @property
    def _coordinating(self) -> MultiPaxos | None:
        return self._local if self._local is not None and self._local.is_leader else None

    @property
    def _is_established(self) -> bool:
        """Whether this router leads a view that all of its sites have adopted."""
        return self._primary is not None and self._primary.stored >= 0

    @property
    def _lost(self) -> list[str]:
        view = self._log.view
        return [name for name in self._directory.names if view is not None and view.find(name) is None]

    def _silent(self, limit_s: float) -> tuple[str, ...]:
        others = [site for site in self._log.view.sites if site != self._site] if self._log.view else []
        return self._directory.silent(others, self._now_s, limit_s)

    def _suspects(self) -> tuple[str, ...]:
        """Return the sites that were silent for `disaster_s`, not counting an outage of the whole network."""
        is_recovering = self._now_s < self._recovered_at_s + self._disaster_s
        return () if is_recovering else self._silent(self._disaster_s)

    def _ballot_in(self, view: View) -> Ballot:
        assert self._local is not None
        return Ballot(self._local.ballot.attempt + (view.term << TERM_SHIFT), self.me)

    def is_backed(self, now_s: float) -> bool:
        """Return whether this site's majority and every backup site have replied recently."""
        if not (self._primary and self._local and self.is_leader and self._local.is_backed(now_s)):
            return False
        return all(now_s - link.heard_s <= self._timing.election_s for link in self._primary.links.values())

    # Requests.

    def open_values(self) -> list[Any]:
        """Return the uncommitted values, including those of earlier leaders."""
        return [*self._log.values, *self._primary.proposed] if self._primary else []

    def can_propose(self) -> bool:
        """Return whether this router leads and has room in its window."""
        if not (self._primary and self._local and self.is_leader and self._local.can_propose()):
            return False
        return len(self._log.values) + len(self._primary.proposed) < self._window

    def propose(self, value: Any) -> int:
        """Propose a value and return its global instance."""
        if not self.can_propose():
            raise RuntimeError("only a leader with room in its window can propose; check can_propose() first")
        return self._order(value)

    def _order(self, *values: Any) -> int:
        primary = self._primary
        assert primary is not None
        assert self._local is not None
        first = self._log.end + len(primary.proposed) + 1
        primary.proposed += values
        primary.heartbeat_at_s = self._now_s + self._timing.heartbeat_s
        self._local.propose(Append(primary.ballot, primary.view, first, values, self.learned, self.round))
        return first

    def begin_round(self, now_s: float) -> None:
        """Start a read round, which the next heartbeat carries to every site."""
        if self._primary is not None:
            self.round += 1
            self._primary.heartbeat_at_s = -math.inf

    def request_change(self, change: Change) -> str:
        """Add or remove a router of this site; return the reason if that is not possible."""
        if self._local is None or change.number != self.membership.number:
            return "the membership has changed; retry"
        for router in (change.add, change.remove):
            if router is not None and self._directory.node_sites.get(router.node) != self._name:
                return f"{router} is not in the primary site {self._name}; other sites only replace routers"
        number = self._local.membership.number
        return self._local.request_change(Change(number, change.add, change.remove, change.resizes))

    def command(self, words: Sequence[str]) -> str | None:
        """Declare sites lost; return an error, "" if accepted, or None if another router must decide."""
        names, view = self._directory.names, self._log.view
        if len(words) < 2 or words[0] not in ("declare-lost", "force-lost"):
            return f"invalid command {' '.join(words)!r}; use declare-lost SITE... or force-lost SITE..."
        if unknown := [name for name in words[1:] if name not in names]:
            return f"there is no site {unknown[0]!r}; the sites are {', '.join(names)}"
        if view is None or self._coordinating is None:
            return None
        survivors = [site for site in view.sites if site.name not in words[1:]]
        if not survivors:
            return "no active site would remain; name only the sites that are lost"
        silent = self._silent(self._timing.election_s)
        responding = [name for name in words[1:] if view.find(name) and name not in silent]
        if responding and words[0] == "declare-lost":
            return f"site {responding[0]!r} is responding; to stop it anyway, use force-lost"
        if survivors[0] != self._site:
            return None
        self._declared |= {name for name in words[1:] if view.find(name)}
        return ""

    def attest(self, instance: int, digest: bytes) -> None:
        """Compare this router's state with that of the others in its site."""
        if self._local is not None:
            self._local.attest(instance, digest)

    def provide_snapshot(self, peer: ProcessId, instance: int, state: Any) -> None:
        """Send the state to a lagging router of this site, or to the coordinator of a returning site."""
        if self._directory.node_sites.get(peer.node) != self._name:
            if self.is_leader:
                self._send(peer, self._log.snapshot(state))
        elif self._local is not None:
            self._local.provide_snapshot(peer, self._applied, self._log.snapshot(state))

    # Events.

    def _local_for(self, peer: ProcessId) -> MultiPaxos | None:
        return self._local if self._directory.node_sites.get(peer.node) == self._name else None

    def on_start(self, now_s: float) -> None:
        """Start the site's Multi-Paxos member."""
        if self._local is not None:
            self._local.on_start(now_s)
            for peer in self._connected:
                if self._local_for(peer):
                    self._local.on_connected(peer, now_s)

    def on_connected(self, peer: ProcessId, now_s: float) -> None:
        """Handle a new connection."""
        self._connected[peer] = None
        if local := self._local_for(peer):
            local.on_connected(peer, now_s)
        else:
            self._tick_at_s = -math.inf

    def on_disconnected(self, peer: ProcessId, now_s: float) -> None:
        """Handle a lost connection; what was in flight is sent again."""
        self._connected.pop(peer, None)
        if self._rejoining.get(peer.node) == peer:
            del self._rejoining[peer.node]
        for link in self._primary.links.values() if self._primary else ():
            if link.target and link.target[0] == peer:
                link.target = None
        if local := self._local_for(peer):
            local.on_disconnected(peer, now_s)

    def on_refused(self, peer: ProcessId, now_s: float) -> None:
        """Handle a failed attempt to connect."""
        if local := self._local_for(peer):
            local.on_refused(peer, now_s)

    def on_progress(self, peer: ProcessId, now_s: float) -> None:
        """Postpone the timeouts for the messages that may be waiting behind a transfer."""
        if local := self._local_for(peer):
            local.on_progress(peer, now_s)
            self._transferring_until_s = now_s + self._timing.election_s
            return
        self._directory.on_progress(peer, now_s)
        if self._primary is not None:
            self._primary.on_progress(peer, now_s)

    def on_message(self, peer: ProcessId, message: Any, now_s: float) -> None:
        """Handle a message from a router."""
        home = self._directory.node_sites.get(peer.node)
        if local := self._local_for(peer):
            local.on_message(peer, message, now_s)
        elif isinstance(message, Append | SiteSnapshot) and message.ballot.node == peer:
            is_for_us = message.view is not None and self._site in message.view.sites
            if is_for_us and self._coordinating and message.ballot.epoch == self._context.epoch:
                self._inbox.append(message)
        elif isinstance(message, Stored) and self._primary is not None:
            self._primary.on_stored(peer, message, now_s)
        elif isinstance(message, Beacon) and message.site.name == home:
            if message.attempt >> EPOCH_SHIFT == self._context.epoch:
                self._on_beacon(peer, message, now_s)
        elif isinstance(message, RejoinRequest) and home is not None:
            self._rejoining[peer.node] = peer

    def _on_beacon(self, peer: ProcessId, beacon: Beacon, now_s: float) -> None:
        """Stop if this site was declared lost; after a restart, rejoin according to the view."""
        self._directory.on_beacon(peer, beacon, now_s)
        if self._primary is not None and (beacon.is_transferring or now_s < self._transferring_until_s):
            self._primary.on_progress(peer, now_s)
        view = beacon.view
        if view is None:
            return
        if self._site is not None:
            # Until it is established, a view can be superseded by one that still includes this site.
            if beacon.is_established and view.term > self._site.generation and self._site not in view.sites:
                self._is_excluded = True
                self._out.stop = (
                    f"site {self._name} was declared lost in term {view.term}; restart its nodes to rejoin"
                )
            return
        # This router has restarted. If the view lacks its site, it asks to rejoin. If the view names it as a
        # founder, it starts the site's new log; otherwise it joins the site's current routers.
        if self._local is not None and self._local.is_informed:
            return
        site, members = view.find(self._name), self._directory.rosters[self._name].members
        if site is None:
            if beacon.is_established:
                self._local = None
                self._send(peer, RejoinRequest())
        elif self.me in site.founders:
            self._site, self._local = site, self._make_local(site.founders)
            self.on_start(now_s)
        elif self.me not in members and (self._local is None or self._local.membership.members != members):
            self._local = self._make_local(members)
            self.on_start(now_s)

    def _send(self, peer: ProcessId, message: Any) -> None:
        if peer in self._connected:
            self._out.send.append((peer, message))

    # The end of a turn.

    def flush(self, now_s: float) -> BroadcastOutput[Any]:
        """Apply what the site has ordered, coordinate, and return the output."""
        self._now_s, log, out = now_s, self._log, self._out
        wake_at_s = self._flush_local(now_s)
        # A site with one router orders a record at once.
        while self._coordinate(now_s):
            wake_at_s = self._flush_local(now_s)
        if self._primary is not None:
            log.commit(self._primary.stored)
            self._forward(self._primary, now_s)
        self._tick(now_s)
        out.wake_at_s = min(self._tick_at_s, math.inf if wake_at_s is None else wake_at_s)
        if self._primary is not None and self._primary.heartbeat_at_s > now_s:
            out.wake_at_s = min(out.wake_at_s, self._primary.heartbeat_at_s)
        out.learned, log.learned, out.install, log.install = log.learned, [], log.install, None
        self._out = BroadcastOutput()
        return out

    def _flush_local(self, now_s: float) -> float | None:
        if self._local is None:
            return None
        result, out, log = self._local.flush(now_s), self._out, self._log
        out.send += result.send
        out.snapshot_for += result.snapshot_for
        out.stop = out.stop or result.stop
        if result.install is not None:
            self._applied, snapshot = result.install
            log.restore(snapshot)
        for instance, record in result.learned:
            self._applied = instance
            self._apply(record)
        if self._site is None and log.view is not None:
            self._site = log.view.find(self._name)
        if self._primary is not None and not (self.is_leader and self._primary.ballot == log.ballot):
            self._primary = None
        if result.membership is not None:
            self._tick_at_s = -math.inf
        return result.wake_at_s

    def _apply(self, record: object) -> None:
        """Apply a record that this site has ordered. A backup's coordinator acknowledges an `Append`."""
        log = self._log
        if isinstance(record, Claim):
            if log.claim(record) and record.ballot.node == self.me:
                self._primary = Primary(record.ballot, record.view, log)
                self.round += 1
        elif isinstance(record, SiteSnapshot):
            if log.view is None:
                log.restore(record)
        elif isinstance(record, Append) and log.append(record):
            if record.view.sites[0].name != self._name:
                if self._coordinating:
                    self._send(record.ballot.node, Stored(record.ballot, log.end, record.round))
            elif self._primary is not None and self._primary.ballot == record.ballot:
                self._primary.on_ordered(record)

    def _coordinate(self, now_s: float) -> bool:
        """Propose the next record in this site, if one is due and there is room."""
        local, view = self._coordinating, self._log.view
        if local is None:
            self._inbox.clear()
            self._declared.clear()
            return False
        if not local.can_propose():
            return False
        if view is not None and (wanted := self._wanted_view(view)) is not None:
            claim = Claim(self._ballot_in(wanted), wanted, view.term)
            if claim.ballot > self._log.ballot and (
                self._claim is None or (claim.ballot, view.term) != (self._claim.ballot, self._claim.parent)
            ):
                self._claim = claim
                local.propose(claim)
                return True
        if self._inbox:
            local.propose(self._inbox.popleft())
        elif self._primary is not None and now_s >= self._primary.heartbeat_at_s:
            self._order()
        else:
            return False
        return True

    def _wanted_view(self, view: View) -> View | None:
        """Return the view that this coordinator should lead, if any."""
        directory = self._directory
        term = directory.next_term(view.term, self._name)
        if self._declared:
            self._declared &= {site.name for site in view.sites}
        if lost := self._declared or set(self._suspects()):
            survivors = tuple(site for site in view.sites if site.name not in lost)
            is_declared = self._declared or directory.is_agreed(lost, survivors[1:])
            if is_declared and survivors[0] == self._site:
                return View(term, survivors)
        elif self._rejoining and self._is_established:
            for name in self._lost:
                nodes = directory.routers_of(name)
                if nodes and all(node in self._rejoining for node in nodes):
                    founders = tuple(self._rejoining.pop(node) for node in nodes)
                    return View(term, (*view.sites, Site(name, term, founders)))
        return view if view.sites[0] == self._site else None

    def _forward(self, primary: Primary, now_s: float) -> None:
        """Send new values to each backup coordinator, restarting a link that is new or has stalled."""
        for site, link in primary.links.items():
            peer, beacon = self._directory.coordinators.get(site, (None, None))
            if peer is None or beacon is None or peer not in self._connected:
                continue
            is_stalled = now_s - max(link.heard_s, link.synced_s) > 2 * self._timing.election_s
            if is_stalled or link.target != (peer, beacon.attempt):
                link.target, link.sent, link.synced_s = (peer, beacon.attempt), None, now_s
                if beacon.view is None:
                    self._out.snapshot_for.append(peer)
            if beacon.view is not None and (primary.has_unsent or link.sent is None):
                self._send(peer, primary.next_append(link))
        primary.has_unsent = False

    def _tick(self, now_s: float) -> None:
        """Update the membership and send a beacon, periodically and when the view or coordinator changes."""
        directory, local, site, view = self._directory, self._local, self._site, self._log.view
        state = (view, local.ballot if local and local.is_leader else None, self._is_established)
        if now_s < self._tick_at_s and state == self._announced:
            return
        self._tick_at_s, self._announced = now_s + self._timing.election_s / 4, state
        if view is not None:
            directory.keep(view)
            if 2 * len(self._silent(self._disaster_s / 2)) > len(view.sites):
                self._recovered_at_s = now_s + self._disaster_s
            directory.merge(Roster(x.name, x.generation, -1, x.founders) for x in view.sites)
        if local is not None and site is not None:
            own = local.membership
            directory.merge([Roster(site.name, site.generation, own.number, own.members)])
            if local.is_leader:
                rosters, is_transferring = (
                    tuple(directory.rosters.values()),
                    now_s < self._transferring_until_s,
                )
                beacon = Beacon(
                    site,
                    local.ballot.attempt,
                    view,
                    self._is_established,
                    self._suspects(),
                    rosters,
                    is_transferring,
                )
                self._out.send += [(peer, beacon) for peer in self._connected if not self._local_for(peer)]
        if (membership := directory.membership(view)) != self.membership:
            self.membership = self._out.membership = membership
