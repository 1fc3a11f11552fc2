"""Decide when a supervisor submits a repair of the ring after a storage process has failed.

Copying the first reference table to all processes counts as a repair too.

A `Healer` plans the repair from the delivered Config, and the Config refuses a plan that was made for another
ring. Correctness therefore does not depend on the timing chosen here.

Invariants:

- Supervisors act in name order, each one a fixed delay after the previous one, in case that has failed.
- A supervisor has at most one repair in flight. It pauses after a refusal, so that supervisors with different
  views do not compete forever.
- A repair that began and was dropped is retried with exponential backoff, as long as it is needed.
"""

from collections.abc import Collection, Hashable, Mapping
from dataclasses import dataclass
from typing import Protocol

from crescando.errors import SpecError
from crescando.process import earliest
from crescando.routing.base import Config
from crescando.routing.control import Reconfigure
from crescando.types import ProcessId

ACTIONS = ("replace", "shrink", "wait")
"""The ways to handle the ring position of a failed process; see `HealingPolicy`."""


TRIED_MAX = 1024
"""Maximum number of ring changes whose attempts are counted."""

RETRY_S_MAX = 60.0
"""Maximum backoff before a dropped repair is retried."""


@dataclass(frozen=True, slots=True)
class HealingPolicy:
    """How the ring is repaired after a storage process fails. Times are in seconds.

    Parameters
    ----------
    action : str
        ``replace`` assigns the ring position to a standby as soon as one is available. ``shrink`` does
        the same, but removes the position if no standby appears within ``shrink_after_s``, unless that
        would leave fewer processes than replicas. ``wait`` leaves the repair to an administrator.
    delay_s : float
        Delay between the repair attempts of successive supervisors, in name order.
    shrink_after_s : float
        Time that the ``shrink`` action waits for a standby.
    return_s : float
        Time for which the position of a node with a data directory is reserved for its return, while its
        ranges have two other replicas.
    probation_s : float
        Time after which a node that was too slow may join again. It doubles whenever that recurs.
    verify_s : float
        Interval at which a cluster of nodes compares its replicas.

    Raises
    ------
    SpecError
        If a setting is invalid.
    """

    action: str = "replace"
    delay_s: float = 1.0
    shrink_after_s: float = 30.0
    return_s: float = 30.0
    probation_s: float = 30.0
    verify_s: float = 3600.0

    def __post_init__(self) -> None:
        if self.action not in ACTIONS:
            raise SpecError(f"healing.action must be one of {', '.join(ACTIONS)}, not {self.action!r}")
        for name in ("delay_s", "shrink_after_s", "return_s", "probation_s", "verify_s"):
            value = getattr(self, name)
            if not value > 0:
                raise SpecError(f"healing.{name} must be greater than 0, not {value!r}")


class Healer[D: Config](Protocol):
    """The routing-specific part of repair, as pure functions of the Config."""

    def unrepaired(self, config: D, /) -> frozenset[ProcessId]:
        """Return the failed processes that hold a ring position and whose repair has not begun."""
        ...

    def plan_repair(
        self,
        config: D,
        /,
        *,
        may_shrink: frozenset[ProcessId],
        avoided: frozenset[ProcessId],
        tried: Mapping[Hashable, int],
        awaited: frozenset[ProcessId],
    ) -> Reconfigure | None:
        """Return the possible repair that has been tried least often, if there is any.

        The nodes of the `awaited` processes may return with their rows, so no standby replaces them yet.
        """
        ...

    def plan_sharing(self, config: D, /) -> Reconfigure | None:
        """Return the change that copies new reference tables to all processes, if it is needed."""
        ...


class RepairScheduler[C: Config]:
    """Schedules one supervisor's repairs.

    `proposed` counts the ring changes that it has submitted, and `refused` those that the Config refused.
    """

    def __init__(self, me: ProcessId, healer: Healer[C] | None, policy: HealingPolicy) -> None:
        self.me = me
        self.policy = policy
        self.wake_at_s: float | None = None
        self.proposed = 0
        self.refused = 0
        self.awaits_returns = False
        """Whether failed nodes keep their rows on disk."""
        self._awaited: frozenset[ProcessId] = frozenset()
        self._healer = healer
        self._pending_number: int | None = None
        self._paused_until_s = 0.0
        self._config: C | None = None
        self._failed_since_s: dict[ProcessId, float] = {}
        self._avoided: frozenset[ProcessId] = frozenset()
        self._may_shrink: frozenset[ProcessId] = frozenset()
        self._repair: Reconfigure | None = None
        self._due_s = 0.0
        self._tried: dict[Hashable, int] = {}
        """How often each ring change has begun, which determines its backoff, and each link has failed."""

    @property
    def is_idle(self) -> bool:
        """Whether no submitted change awaits a decision."""
        return self._pending_number is None

    def poll(
        self, config: C, supers: Collection[ProcessId], avoided: frozenset[ProcessId], now_s: float
    ) -> Reconfigure | None:
        """Return the repair to submit now, if it is this supervisor's turn; then call `on_submitted`.

        `avoided` holds the storage processes that must not be chosen as replacements.
        """
        self.wake_at_s = None
        if self.me not in supers:
            return None
        self._plan(config, avoided, now_s)
        if self._repair is None or self._pending_number is not None:
            return None
        rank = sorted(supers).index(self.me)
        due_s = max(self._due_s + rank * self.policy.delay_s, self._paused_until_s)
        if now_s < due_s:
            self.wake_at_s = earliest(self.wake_at_s, due_s)
            return None
        return self._repair

    def _plan(self, config: C, avoided: frozenset[ProcessId], now_s: float) -> None:
        """Plan the repair again if its inputs have changed, and note when a new one is due."""
        if self._healer is None:
            return
        is_new = config is not self._config or avoided != self._avoided
        if config is not self._config:
            unrepaired = self._healer.unrepaired(config)
            self._failed_since_s = {
                process: self._failed_since_s.get(process, now_s) for process in unrepaired
            }
        may_shrink = awaited = frozenset[ProcessId]()
        if self.policy.action == "shrink":
            may_shrink = self._failed_for(self.policy.shrink_after_s, now_s)
        if self.awaits_returns:
            awaited = frozenset(self._failed_since_s) - self._failed_for(self.policy.return_s, now_s)
        self._config, self._avoided = config, avoided
        if not is_new and (may_shrink, awaited) == (self._may_shrink, self._awaited):
            return
        self._may_shrink, self._awaited = may_shrink, awaited
        previous, self._repair = self._repair, None
        if self._failed_since_s and self.policy.action != "wait":
            self._repair = self._healer.plan_repair(
                config, may_shrink=may_shrink, avoided=avoided, tried=self._tried, awaited=awaited
            )
        self._repair = self._repair or self._healer.plan_sharing(config)
        if self._repair is not None and (
            previous is None or previous.transformation != self._repair.transformation
        ):
            n_tried = self._tried.get(self._repair.transformation, 0)
            self._due_s = now_s + (min(self.policy.delay_s * 2**n_tried, RETRY_S_MAX) if n_tried else 0.0)

    def _failed_for(self, duration_s: float, now_s: float) -> frozenset[ProcessId]:
        """Return the processes that failed at least so long ago, and wake when the next one has."""
        due_s = {process: since_s + duration_s for process, since_s in self._failed_since_s.items()}
        self.wake_at_s = earliest(self.wake_at_s, *(at_s for at_s in due_s.values() if now_s < at_s))
        return frozenset(process for process, at_s in due_s.items() if now_s >= at_s)

    def on_unreachable(self, sender: ProcessId, receiver: ProcessId) -> None:
        """Count a transfer that had no connection, so that the next plan chooses other senders."""
        self.on_began((sender, receiver))

    def on_submitted(self, number: int) -> None:
        """Record the message number of a submitted change."""
        self._pending_number = number
        self.proposed += 1

    def on_began(self, transformation: Hashable) -> None:
        """Count an attempt at a ring change, whichever process requested it."""
        # Reinsert the key, so that the least recently begun change is evicted first.
        self._tried[transformation] = self._tried.pop(transformation, 0) + 1
        if len(self._tried) > TRIED_MAX:
            del self._tried[next(iter(self._tried))]

    def on_delivered(self, number: int) -> None:
        """Note that one of this supervisor's messages has been delivered."""
        if self._pending_number is not None and number >= self._pending_number:
            self._pending_number = None

    def on_stable(self, upto: int, refused: Collection[int], now_s: float) -> None:
        """Note that messages up to `upto` are stable or `refused`.

        A refusal means that another supervisor was faster or the ring changed.
        """
        if self._pending_number is None:
            return
        if self._pending_number in refused:
            self.refused += 1
            self._paused_until_s = now_s + self.policy.delay_s
            self._pending_number = None
        elif self._pending_number <= upto:
            self._pending_number = None
