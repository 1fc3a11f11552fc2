"""End an idle transaction once another session waits for the rows of its large writes."""

from __future__ import annotations

import weakref
from contextlib import suppress
from functools import partial

from crescando.common.clock import time
from crescando.common.threads import Future
from crescando.errors import ClosedError, ConflictError
from crescando.protocol.branches import BranchReply, Waiting
from crescando.transactions.forks.owner import Owner

TICK_S = 0.25


class IdleWatch:
    """Checks one transaction in the store's thread, until it ends. It does not keep it alive."""

    def __init__(self, work: Owner) -> None:
        self._work, self._backend = weakref.ref(work), work.home.unordered.backend
        self.active_s = time.monotonic()
        self._backend.call_later(TICK_S, self._tick)

    def _idle_s(self, work: Owner) -> float:
        is_waiting = work.locker is not None and work.locker.is_running
        if work.is_busy or is_waiting or work.ending is not None or work.sender.is_reading:
            self.active_s = time.monotonic()
        return time.monotonic() - max(self.active_s, work.home.locking.active_s)

    def _tick(self) -> None:
        work = self._work()
        if work is None or work.draft is None or work.draft.is_closed:
            return
        limit_s, idle_s, tables = work.home.locking.idle_s, self._idle_s(work), work.draft.fenced_ids()
        with suppress(ClosedError):
            fatal = None if work.fatal is work.overdue else work.fatal
            if error := fatal or (work.locker and work.locker.error):
                if work.ending is None:
                    work.abort(error)
            elif tables and 0 < limit_s <= idle_s:
                for process in self._backend.responding_storages():
                    asked = self._backend.ask(process, partial(Waiting, tables=tables, is_holder=True))
                    asked.add_done_callback(self._on_reply)
            self._backend.call_later(TICK_S, self._tick)

    def _on_reply(self, reply: Future[BranchReply]) -> None:
        work = self._work()
        is_wanted = reply.exception() is None and reply.result().is_waiting
        if work is not None and is_wanted and self._idle_s(work) >= (limit_s := work.home.locking.idle_s):
            work.abort(_expired(f"{limit_s:g} s while another waited for its large write"))


def _expired(how: str) -> ConflictError:
    return ConflictError(f"the transaction was idle for {how}; run it again")
