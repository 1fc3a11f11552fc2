"""Decide which client grants the locks of each space, and recall the rights that are in the way.

- A client that is the only one to use locks receives the right to all spaces, including future ones.
- A client that has been alone in a space for `QUIET_S` receives the sole right to it.
- Clients that have needed only weak locks in a space for that long each receive the common right.
- Otherwise the manager grants the locks of the space.
"""

from collections.abc import Collection

from crescando.locking.messages import Delegate, LockReport, Recall, Right, Space
from crescando.locking.sessions import Outbox, Session, SpaceState

QUIET_S = 2.0

RIGHTS_MAX = 4096
"""The rights of one client. Beyond this number, the oldest is recalled, since its table may be gone."""


class Delegations:
    """The rights of all clients. `sole` is the client with the right to all spaces, if there is one."""

    def __init__(self, outbox: Outbox) -> None:
        self.spaces: dict[Space, SpaceState] = {}
        self.sole: Session | None = None
        self._is_sole_recalled = False
        self._outbox = outbox

    def state_of(self, space: Space) -> SpaceState:
        """Return the state of a space, which is created at its first mention."""
        if (state := self.spaces.get(space)) is None:
            state = self.spaces[space] = SpaceState()
        return state

    def covers(self, session: Session, space: Space, *, is_weak: bool) -> bool:
        """Return whether a client grants a lock itself, even if it has asked before it knew that."""
        right = session.rights.get(space)
        return session is self.sole or right is Right.SOLE or (is_weak and right is not None)

    def add(self, session: Session, space: Space, right: Right) -> None:
        """Record a right."""
        session.rights[space] = self.state_of(space).rights[session] = right

    def remove(self, session: Session, space: Space) -> None:
        """Record the end of a right."""
        if session.rights.pop(space, None) is not None:
            del self.spaces[space].rights[session]
            self.spaces[space].recalled.discard(session)

    def set_sole(self, session: Session | None) -> None:
        """Record who has the right to all spaces, which replaces its other rights."""
        self.sole, self._is_sole_recalled = session, False
        if session is not None:
            self.remove_all(session)

    def remove_all(self, session: Session) -> None:
        """Record the end of a client's rights to single spaces."""
        for space in list(session.rights):
            self.remove(session, space)

    def confer(self, session: Session, space: Space | None, right: Right) -> None:
        """Delegate a space or, with None, all."""
        self._outbox.setdefault(session, []).append(Delegate(space, right))
        if space is None:
            self.set_sole(session)
            return
        self.add(session, space, right)
        if len(session.rights) > RIGHTS_MAX:
            oldest = (each for each in session.rights if session not in self.spaces[each].recalled)
            self._recall(session, next(oldest, space))

    def in_the_way(self, state: SpaceState) -> list[Session]:
        """Return the clients whose rights conflict with the locks and the requests in a space."""
        if not (state.users or state.deferred):
            return []
        if self.sole is not None:
            return [self.sole]
        if not state.rights:
            return []
        is_strong = state.is_strong
        return [each for each, right in state.rights.items() if is_strong or right is Right.SOLE]

    def clear_the_way(self, space: Space) -> bool:
        """Recall the rights that are `in_the_way` in a space; return whether there are none."""
        sessions = self.in_the_way(self.state_of(space))
        for each in sessions:
            if each is not self.sole:
                self._recall(each, space)
            elif not self._is_sole_recalled:
                self._is_sole_recalled = True
                self._outbox.setdefault(each, []).append(Recall(None))
        return not sessions

    def _recall(self, session: Session, space: Space) -> None:
        if session not in self.spaces[space].recalled:
            self.spaces[space].recalled.add(session)
            self._outbox.setdefault(session, []).append(Recall(space))

    def is_only_client(self, session: Session, sessions: Collection[Session], now_s: float) -> bool:
        """Return whether a client can receive the right to all spaces."""
        if now_s < session.pinned_s + QUIET_S:
            return False
        others = (each for each in sessions if each is not session)
        return not any(each.rights or each.holders or now_s < each.asked_s + QUIET_S for each in others)

    def is_alone(self, session: Session, state: SpaceState, now_s: float) -> bool:
        """Return whether a client can receive the sole right to a space."""
        if state.rights or state.last is not session or now_s < state.other_s + QUIET_S:
            return False
        holders = (*state.users, *(each.holder for each in state.deferred))
        return now_s >= session.pinned_s + QUIET_S and all(each.session is session for each in holders)

    def is_common(self, state: SpaceState, now_s: float) -> bool:
        """Return whether the clients of a space can receive the common right to it."""
        return now_s >= state.strong_s + QUIET_S and not state.is_strong

    def admits(self, report: LockReport) -> bool:
        """Return whether the rights in a report are still free. Its client has no recorded state.

        The locks of unverified reports do not count, since their verification recalls these rights.
        """
        if not (report.owns_all or report.rights):
            return True
        if self.sole is not None:
            return False
        if report.owns_all:
            return all(_is_free(each, Right.SOLE) for each in self.spaces.values())
        return all(_is_free(self.spaces[x], right) for x, right in report.rights if x in self.spaces)

    def forget_quiet_spaces(self, now_s: float) -> None:
        """Discard the states that no longer affect a decision."""
        self.spaces = {
            space: state
            for space, state in self.spaces.items()
            if state.rights or state.users or state.deferred or now_s < state.used_s + QUIET_S
        }


def _is_free(state: SpaceState, right: Right) -> bool:
    are_strong = [is_strong for each, is_strong in state.users.items() if each.session.unverified is None]
    if right is Right.SOLE:
        return not (state.rights or are_strong)
    return not (Right.SOLE in state.rights.values() or any(are_strong))
