"""Run one attempt of a starved transaction while the writes of others wait. Queries continue.

The attempt may itself wait for one of those writers, possibly in the application's code, where no deadlock
can be detected. It is therefore aborted after a time limit, which grows from one fenced attempt to the next.
"""

import weakref
from collections.abc import Collection
from contextlib import suppress
from functools import partial

from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps
from crescando.client.locks.statements.fences import everything
from crescando.client.transactions.forks.statement import ForkedChange
from crescando.client.transactions.merging.errors import BusyTableError
from crescando.client.transactions.workspace import Workspace
from crescando.errors import ConflictError, RefusedError, TableChangedError
from crescando.locking.modes import LockMode


def fence_attempt(work: Workspace, names: Collection[str], limit_s: float) -> Steps[None]:
    """Fence some tables before a transaction's first statement, except those that another has forked."""
    home, known = work.home, filter(None, map(work.catalog().get, names))
    tables = [x for x in known if not (x.view or x.followed or x.namespace.is_temporary)]
    if home.is_read_only or not tables:
        return
    if home.backend is not home.unordered.backend:
        yield home.order.barrier()
    ended = work.use_forks().fenced_attempt = Promise[None]()
    yield from work.staged(tables[0], partial(_fence, [each.name for each in tables]), takes_turn=False)
    home.backend.call_later(limit_s, partial(_end_turn, weakref.ref(work), ended))
    work.table_locks.own_logged(())  # A deadlock must end this attempt, not a writer that waits for it.


def _fence(names: Collection[str], change: ForkedChange) -> None:
    forks, fences = change.forks, {}
    for name in names:
        with suppress(BusyTableError, TableChangedError, RefusedError):
            fences[name] = everything(forks.hold(name, LockMode.LOCKED_ROWS))
    forks.protect(fences, is_lasting=True)


def _end_turn(attempt: weakref.ref[Workspace], ended: Promise[None]) -> None:
    if (work := attempt()) is not None and work.draft is not None and not work.draft.is_closed:
        if work.ending is None:
            work.abort(ConflictError("the transaction kept other writes waiting too long; run it again"))
            return
        work.table_locks.own_logged(work.draft.catalog.stored)  # Its commit may be waiting for a lock.
    ended.set_result(None)
