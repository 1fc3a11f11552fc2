"""Detect diverged members by comparing the digests of their state machines.

A nondeterministic routing plug-in makes routers disagree although their logs are equal. Each member therefore
reports an *attestation*, its digest after a state change, in its heartbeat replies. The leader announces the
majority's digest, and a member that differs from it stops.
"""

from collections import Counter
from collections.abc import Collection

import msgspec

from crescando.consensus.multipaxos.messages import Attestation
from crescando.consensus.quorum import Membership
from crescando.types import ProcessId

DIGESTS_MAX = 64
"""Own digests retained. Members report only their newest, and lag slightly behind each other."""


class Attestations(msgspec.Struct):
    """This member's recent digests by instance, and the newest reported by each peer."""

    own: dict[int, bytes] = msgspec.field(default_factory=dict)
    reported: dict[ProcessId, Attestation] = msgspec.field(default_factory=dict)

    @property
    def newest(self) -> Attestation | None:
        """This member's latest attestation."""
        if not self.own:
            return None
        instance = next(reversed(self.own))
        return Attestation(instance, self.own[instance])

    def record(self, instance: int, digest: bytes) -> None:
        self.own[instance] = digest
        while len(self.own) > DIGESTS_MAX:
            del self.own[next(iter(self.own))]

    def report(self, peer: ProcessId, attestation: Attestation | None) -> None:
        if attestation is not None:
            self.reported[peer] = attestation

    def retain(self, peers: Collection[ProcessId]) -> None:
        """Discard the reports of all other processes."""
        self.reported = {peer: attested for peer, attested in self.reported.items() if peer in peers}

    def agreed(self, membership: Membership) -> Attestation | None:
        """Return the newest attestation shared by a majority, counting this member."""
        counts: Counter[tuple[int, bytes]] = Counter()
        for member, attestation in self.reported.items():
            if member in membership.members:
                counts[attestation.instance, attestation.digest] += 1
        for instance, digest in self.own.items():
            if (instance, digest) in counts:
                counts[instance, digest] += 1
        found = [key for key, count in counts.items() if count >= membership.majority]
        return Attestation(*max(found)) if found else None

    def differs(self, agreed: Attestation | None) -> bool:
        """Return whether this member's digest contradicts the majority's."""
        if agreed is None:
            return False
        mine = self.own.get(agreed.instance)
        return mine is not None and mine != agreed.digest
