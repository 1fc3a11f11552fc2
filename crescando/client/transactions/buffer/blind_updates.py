"""Let the last updates of a READ COMMITTED transaction apply to rows that others have changed meanwhile.

An update is *blind* if it changes one row by key, and the transaction learns only that it did. The commit
sends the statement itself, so it needs no unchanged row: guards require that the row still matches and that
the update does not fail on it. The result is that of running the statement at the commit, and transactions
that add to one counter do not conflict.

Any later statement other than a blind update or an insert ends this, since a read may rely on the update
as a lock.
"""

from crescando.client.futures.waiting import Steps
from crescando.client.transactions.atomic.guarded import Guard
from crescando.client.transactions.atomic.infallible import is_total
from crescando.client.transactions.atomic.update_guards import UpdateGuard
from crescando.client.transactions.buffer.conflicts import depends_on_rows
from crescando.client.transactions.buffer.layout import FEW, Values
from crescando.client.transactions.buffer.overlay import KeyedOverlay, Overlay
from crescando.client.transactions.buffer.reads import RecordedRead
from crescando.compute.expressions.row_hash import WORD
from crescando.compute.statement.shape import Kind
from crescando.roles.protocol.requests import Request, WriteOutcome


class BlindUpdates:
    """The blind updates since a transaction's last other statement."""

    def __init__(self) -> None:
        self._updates: dict[tuple[KeyedOverlay, Values], Request] = {}

    def clear(self) -> None:
        """Make the commit require that the rows of the updates so far are unchanged."""
        self._updates = {}

    def add(self, overlay: KeyedOverlay, key: Values, request: Request) -> None:
        """Record a blind update that has found its row."""
        self._updates[overlay, key] = request

    def watch(
        self, overlay: Overlay, parts: list[list[Request]], statement: Steps[list[WriteOutcome]]
    ) -> Steps[list[WriteOutcome]]:
        """Run a statement, and record it if it is a blind update."""
        request, earlier = parts[0][0], self._updates
        self.clear()
        if len(parts) > 1 or len(parts[0]) > 1 or depends_on_rows(request):
            return (yield from statement)
        key, n_logged = _unread_key(overlay, request), len(overlay.log)
        outcomes = yield from statement
        if key is not None or request.shape.kind is Kind.INSERT:
            self._updates = earlier
        if key is not None and len(overlay.log) > n_logged:
            assert isinstance(overlay, KeyedOverlay)
            earlier[overlay, key] = request
        return outcomes

    def relax_checks(self) -> None:
        """Replace the lookup of each update by its guards, for the commit."""
        for (overlay, key), request in self._updates.items():
            # A longer log is committed as whole rows, and a probe trusts the local version of a row.
            if len(overlay.log) > FEW or overlay.has_probes:
                continue
            reads, layout = overlay.reads, overlay.layout
            matches = Guard(layout, request.shape.where, request.parameters, request.ranges, 1)
            overlay.forget_lookup(key)
            for guard in (matches, UpdateGuard(layout, request).guard):
                reads.completed.append(
                    RecordedRead(request, guard.check(), (), (), digest=-guard.n_rows & WORD)
                )


def _unread_key(overlay: Overlay, request: Request) -> Values | None:
    """Return the key of an update that is blind if it finds its row."""
    shape, layout = request.shape, overlay.layout
    if shape.kind is not Kind.UPDATE or shape.returning or not isinstance(overlay, KeyedOverlay):
        return None
    keys, rest = layout.named_keys(request)
    if keys is None or len(keys) != 1 or overlay.has_read(keys[0]) or layout.changes_keys(shape):
        return None
    return keys[0] if rest is None or is_total(rest) else None
