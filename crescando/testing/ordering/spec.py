"""Router settings of the ordering simulation, drawn from the seed."""

import random
from dataclasses import dataclass, replace

from crescando.consensus.multipaxos.timing import PaxosTiming
from crescando.routing.ecast.limits import RouterLimits


@dataclass(frozen=True, slots=True)
class OrderSpec:
    """The settings of one world's routers."""

    routers: int
    paxos: PaxosTiming
    limits: RouterLimits

    @classmethod
    def draw(cls, rng: random.Random) -> OrderSpec:
        """Draw settings, often with limits small enough to be reached."""
        spec = cls(
            routers=rng.choice((3, 3, 3, 5)),
            paxos=PaxosTiming(
                heartbeat_s=0.1,
                election_s=0.4,
                removal_s=rng.choice((0.8, 1.5, 5.0)),
                window=rng.choice((1, 2, 4, 8)),
                lag=rng.choice((2, 4, 16, 1024)),
            ),
            limits=RouterLimits(
                batch_messages=rng.choice((2, 8, 8192)),
                eager_messages=rng.choice((1, 4, 16)),
                credit_bytes=rng.choice((500, 32 << 20)),
                window_bytes=rng.choice((1_500, 4_000, 256 << 20)),
                pulse_s=0.15,
                leaderless_s=1.0,
            ),
        )
        return replace(spec, limits=with_small_slices(spec.limits))


def with_small_slices(limits: RouterLimits) -> RouterLimits:
    """With small batches, also make a router catch up on unrouted instances in small slices."""
    return replace(limits, slice_instances=2) if limits.batch_messages <= 8 else limits
