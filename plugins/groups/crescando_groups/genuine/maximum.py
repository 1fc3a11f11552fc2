"""Agreement on the largest proposed timestamp, for `Fenced`.

This is global data computation with a perfect failure detector, restricted to the maximum.
"""

from collections.abc import Callable, Sequence
from enum import IntEnum

from crescando_groups.context import Context


class Phase(IntEnum):
    """What a participant's value means."""

    PROPOSAL = 0
    ESTIMATE = 1
    COORDINATION = 2


class Maximum:
    """One agreement on a value that is at least the proposal of every participant that learns it.

    Participants exchange proposals and then their maxima, and decide in two steps if all maxima are equal.
    Once a participant is down, each of the others in turn imposes its estimate. The caller announces the
    decision, because a participant that has decided takes no further part.
    """

    def __init__(self, context: Context) -> None:
        self._context = context
        self._values: dict[Phase, dict[str, int]] = {phase: {} for phase in Phase}
        self._estimate: int | None = None
        self._n_turns = 0  # The coordinators whose turn has passed.

    def receive(self, peer: str, phase: Phase, value: int) -> None:
        """Record a participant's value, which may arrive before this member has proposed."""
        self._values[phase][peer] = value

    def advance(self, members: Sequence[str], send: Callable[[Phase, int], None]) -> int | None:
        """Return the decision, if there is one. `send` transmits to all `members`, including this one."""
        proposals, estimates, imposed = self._values.values()
        is_down = self._context.is_down
        if self._estimate is None:
            if not all(each in proposals or is_down(each) for each in members):
                return None
            self._estimate = max(proposals.values())
            send(Phase.ESTIMATE, self._estimate)
        if len(estimates) == len(members) and len(set(estimates.values())) == 1:
            return self._estimate
        if not any(map(is_down, members)):
            return None
        for coordinator in members[self._n_turns :]:
            if coordinator == self._context.me:
                send(Phase.COORDINATION, self._estimate)
            elif coordinator in imposed:
                self._estimate = imposed[coordinator]
            elif not is_down(coordinator):
                return None
            self._n_turns += 1
        return self._estimate
