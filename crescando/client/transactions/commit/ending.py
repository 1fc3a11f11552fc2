"""Send the commit of one transaction: as part of a round if possible, and otherwise on its own.

Invariants:

- A commit keeps its locks until its outcome is known, even if its caller has stopped waiting.
- A commit that has lent a row is never withdrawn, since the borrower would fail with it.
"""

from crescando.client.execution.claims import Claims, keys_by_id, may_have_applied
from crescando.client.futures.waiting import Steps
from crescando.client.locks.locker import Locker
from crescando.client.transactions.buffer.blind_updates import BlindUpdates
from crescando.client.transactions.buffer.overlay import Overlay
from crescando.client.transactions.commit.certification import commit
from crescando.client.transactions.commit.effects import Effects
from crescando.client.transactions.commit.rounds import Rounds
from crescando.client.transactions.sender import Sender
from crescando.errors import ReadCancelledError
from crescando.roles.protocol.requests import Request


class Ending:
    """The commit of the changes in `overlays`.

    Attributes
    ----------
    is_sent : bool
        Whether it has its place in a round, or in the session's order of operations.
    """

    is_sent = _is_abandoned = False
    _shared: tuple[Rounds, Locker, Effects] | None = None
    _claims: Claims | None = None

    def __init__(self, sender: Sender, overlays: list[Overlay], blind: BlindUpdates | None = None) -> None:
        self._sender, self._overlays, self._blind = sender, overlays, blind

    def in_round(self, rounds: Rounds, locker: Locker) -> Steps[int] | None:
        """Return the steps of the commit, or None if it cannot join a round."""
        effects = Effects(locker, [], sessions=self._sender.home.sessions)
        for each in self._overlays:
            if each.layout.schema.fence is not None or not each.share(effects):
                return None
        effects.locks = locker.listed()  # Only now, since a large transaction would list them twice.
        return None if effects.is_empty else self.claiming(self._share(rounds, locker, effects))

    def _share(self, rounds: Rounds, locker: Locker, effects: Effects) -> Steps[int]:
        self._sender.check_running()
        self._shared, self.is_sent = (rounds, locker, effects), True
        rounds.commit(effects)
        locker.offer()
        yield effects.done
        if (position := effects.done.result()) is None:
            self.is_sent = False
            locker.withdraw_offer()
            yield from locker.await_lenders()
            if self._is_abandoned:
                raise ReadCancelledError("the transaction was cancelled and had no effect")
            return (yield from self._send([x for each in self._overlays for x in each.writes()]))
        locker.close(position)
        return int(position)

    def alone(self, writes: list[Request]) -> Steps[int]:
        """Return the steps of a commit of its own. Without writes, it only validates."""
        return self.claiming(self._send(writes)) if writes else self._send(writes)

    def _send(self, writes: list[Request]) -> Steps[int]:
        if writes and self._blind is not None:
            self._blind.relax_checks()
        for each in self._overlays:
            each.record_checks()
        return commit(self._sender, self._overlays, writes, self.mark_sent)

    def mark_sent(self) -> None:
        """Record that the commit can no longer be withdrawn."""
        self.is_sent = True

    def claiming[T](self, steps: Steps[T]) -> Steps[T]:
        """Move the identity counters past the supplied keys if a commit succeeds."""
        supplying = [each for each in self._overlays if each.supplied_keys]
        if not supplying:
            return steps
        keys = [key for each in supplying for key in keys_by_id(each.layout.schema, each.supplied_keys)]
        self._claims = Claims(self._sender.home.backend, keys, self._sender.home.current_values)
        return self._with_claims(self._claims, steps)

    def _with_claims[T](self, claims: Claims, steps: Steps[T]) -> Steps[T]:
        try:
            yield from claims.take_steps()
            position = yield from steps
        except Exception as error:
            yield from claims.settle(is_stored=self.is_sent and may_have_applied(error))
            raise
        claims.settle(is_stored=True)
        return position

    def withdraw(self) -> bool:
        """Take the commit out of its round, unless that has been sent; any thread may call this.

        Return False if it must complete, because another transaction depends on it.
        """
        if self._shared is None:
            return True
        rounds, locker, effects = self._shared
        if locker.withdraw_offer():
            return False
        if not effects.done.done():
            rounds.withdraw(effects)
        return True

    def release(self, locker: Locker) -> None:
        """Withdraw the commit, and release the locks at once or when the store has decided it."""
        self.withdraw()
        sent = self._sender.commit
        if sent is not None and sent.number and not sent.done():
            sent.add_done_callback(lambda _: locker.close())
        elif self._shared is not None and not self._shared[2].done.done():
            self._shared[2].done.add_done_callback(lambda _: locker.close())
        else:
            locker.close()

    def abandon(self) -> None:
        """End the commit, whose caller may have stopped waiting."""
        self._is_abandoned = True
        self.withdraw()
        if self._claims is not None:
            self._claims.settle(is_stored=self.is_sent)
