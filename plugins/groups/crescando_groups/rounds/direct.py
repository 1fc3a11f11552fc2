"""Atomic multicast in rounds (see `base`) while each group keeps a majority (SC09 4.2.3, 4.2.4, 5.1)."""

from crescando_groups.context import Context
from crescando_groups.rounds.base import RoundProtocol
from crescando_groups.rounds.exchange import DirectExchange
from crescando_groups.rounds.schedule import INSTANCE_S, Schedule, check_option


class Rounds(RoundProtocol):
    """Atomic multicast in one delay between groups while rounds run, and in two from idle.

    Every group takes part in every round. Local messages wait for a running round and may overtake the
    sender's earlier global messages.

    Parameters
    ----------
    context : Context
    idle_rounds : int
        The empty rounds after which the groups stop.
    batching : bool
        Whether bundles travel from leader to leader; see `Relay`.
    """

    name = "rounds"

    def __init__(self, context: Context, *, idle_rounds: int = 1, batching: bool = True) -> None:
        check_option("idle_rounds", idle_rounds, 0)
        super().__init__(context, DirectExchange(context, idle_rounds, batching), None)


class RoundBroadcast(Rounds):
    """Atomic broadcast. No message bypasses the rounds, so the order is also causal."""

    name = "round-broadcast"
    is_broadcast = True
    guarantees = Rounds.guarantees | {"fifo", "causal"}


class PipelinedRounds(RoundProtocol):
    """`Rounds` with overlapping rounds, during which local messages are delivered.

    Parameters
    ----------
    context : Context
    kappa : int
        Instances between sending a bundle and delivering its round. They should cover the one-way delay.
    eta : int
        Instances between two bundles.
    instance_s : float
        The length of an instance; see `Schedule`.
    idle_rounds, batching
        As for `Rounds`.
    """

    name = "rounds-pipelined"

    def __init__(
        self,
        context: Context,
        *,
        kappa: int = 60,
        eta: int = 30,
        instance_s: float = INSTANCE_S,
        idle_rounds: int = 40,
        batching: bool = True,
    ) -> None:
        check_option("idle_rounds", idle_rounds, 0)
        schedule = Schedule(kappa, eta, instance_s)
        super().__init__(context, DirectExchange(context, idle_rounds, batching), schedule)
