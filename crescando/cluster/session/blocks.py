"""Route a session's calls to the transaction block, from BEGIN to its end, that their caller has open.

A block of a store or a named session belongs to the thread or task that has begun it; see `callers`. It has
its own executors and its own `home`, because the session's queues may hold a write of another caller that
waits for its locks. Two hand-overs keep the caller's own order:

- BEGIN waits for what the session has queued, since that may include the caller's earlier writes.
- If the caller continues before its COMMIT is complete, the session's queue waits for that.

A subsession is one client. Its block follows the object, and uses the subsession's own executors.
"""

import logging
import weakref
from collections.abc import Callable
from contextlib import suppress
from functools import cached_property, partial
from itertools import count
from threading import get_ident
from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.promise import Promise
from crescando.client.transactions.atomic.order import SessionOrder
from crescando.cluster.session.callers import Ownership, inherited_keys
from crescando.cluster.session.executors import Executors
from crescando.common.lazy import lazy_import
from crescando.errors import ClosedError, StatementError

if TYPE_CHECKING:
    from crescando.client.execution.subsessions import BlockHome
    from crescando.client.transactions.dispatcher import TransactionDispatcher
    from crescando.client.transactions.mode import Mode
    from crescando.locking.queues import Wait
    from crescando.query.executor import Executor
else:
    lazy_import(globals(), "crescando.client.execution.subsessions", "BlockHome")

logger = logging.getLogger(__name__)

_KEYS = count(1)


class _Block:
    """A transaction block of one thread or task. It is kept until its commit or rollback is complete."""

    def __init__(self, executors: Executors, transaction: TransactionDispatcher, owner: Ownership) -> None:
        self.executors, self.core = executors, executors.require_core()
        self.transaction, self.owner = transaction, owner
        self.ended = Promise[None]()

    @property
    def is_open(self) -> bool:
        """Whether neither COMMIT nor ROLLBACK has been submitted."""
        return self.core.control.transaction is not None


class Blocks:
    """The transaction blocks of one session. It is thread-safe.

    Attributes
    ----------
    own : Executors
        Those of the session itself, for the statements outside the block of a thread or task.
    """

    def __init__(self, session: Dispatcher) -> None:
        self._session = session
        self.own = Executors(session, self._begin)
        self._blocks: dict[int, _Block] = {}

    def executors(self, text: str = "") -> Executors:
        """Return the executors for the caller's next statement, which is `text` if that is known."""
        if not self._blocks:
            return self.own
        if (block := self._find()) is not None:
            return block.executors
        if self._is_inside_other() and not _is_begin(text):
            raise _started_inside()
        return self.own

    def transaction(self) -> TransactionDispatcher | None:
        """Return the caller's open transaction."""
        core = block.core if self._blocks and (block := self._find()) else self.own.core
        return None if core is None else core.control.transaction

    def cores(self) -> list[Executor]:
        """Return every executor that may have queued statements."""
        cores = [each.core for each in self._blocks.copy().values()]
        return cores if self.own.core is None else [*cores, self.own.core]

    def roll_back(self) -> None:
        """Roll back the blocks that are open, before the session closes."""
        for core in self.cores():
            if (transaction := core.control.transaction) is not None and transaction.on_end is not None:
                transaction.rollback()

    def transactions(self, owner: int | None = None) -> list[TransactionDispatcher]:
        """Return the open transactions of all executors, or those that belong to the thread `owner`."""
        blocks = self._blocks.copy().values()
        cores = self.cores() if owner is None else [x.core for x in blocks if x.owner.runs_in(owner)]
        return [transaction for each in cores if (transaction := each.control.transaction) is not None]

    def _find(self) -> _Block | None:
        """Return the caller's open block. The session's next statement follows those that it is ending."""
        for key in inherited_keys():
            if (block := self._blocks.get(key)) is None:
                continue
            if not block.is_open:
                self.own.require_core().queue.follow(block.ended)
            elif block.owner.is_current():
                return block
        return None

    def _is_inside_other(self) -> bool:
        """Return whether the caller was started by the owner of a block that is still open."""
        return any(block.is_open for block in map(self._blocks.get, inherited_keys()) if block)

    def join(self) -> TransactionDispatcher | None:
        """See `OpenBlocks.join`."""
        core = self.executors().core
        if core is None or (transaction := core.control.transaction) is None:
            return None
        core.catch_up()
        return transaction

    def home_of_caller(self) -> Dispatcher:
        """Return the dispatcher for a blocking call that is no part of the caller's block.

        Within a block it avoids the session's queue, where another's write may be waiting for that block.
        """
        if not self._blocks or (block := self._find()) is None:
            return self._session
        block.core.catch_up()
        return block.transaction.home

    @cached_property
    def _home(self) -> Dispatcher:
        home = BlockHome(self._session)
        home.order = SessionOrder(home)
        home.current_values = home.unordered.current_values = self._session.current_values
        return home

    def _begin(self, mode: Mode) -> None:
        """Open a block for the caller."""
        session, key, own = self._session, next(_KEYS), self.own.require_core()
        session.blocks = self
        executors = Executors(self._home) if session.root is session else self.own
        transaction = (core := executors.require_core()).control.open(mode)
        transaction.on_end = partial(self._end, key)
        try:
            if session.lock_use is not None:
                session.lock_use.blocks[key] = partial(self._needs_thread, key)
                if core is own:
                    session.lock_use.unowned[key] = partial(_has_begun, weakref.ref(transaction), get_ident())
            if core is not own:
                for each in own.queue.barrier():
                    core.queue.follow(each)
                owner = Ownership(key, partial(_abandon_later, weakref.ref(self), key))
                self._blocks[key] = _Block(executors, transaction, owner)
        except BaseException:
            transaction.rollback()
            raise

    def _needs_thread(self, key: int, thread: int, wait: Wait) -> bool:
        """See `LockUse.blocks`. Any thread can end the block of a subsession."""
        if (block := self._blocks.get(key)) is None:
            return False
        return block.is_open and block.owner.runs_in(thread) and block.transaction.is_awaited_by(wait)

    def _end(self, key: int) -> None:
        if self._session.lock_use is not None:
            self._session.lock_use.blocks.pop(key, None)
            self._session.lock_use.unowned.pop(key, None)
        if (block := self._blocks.get(key)) is not None:
            block.owner.release()
            block.ended.set_result(None)
            self._blocks.pop(key, None)

    def _abandon(self, key: int) -> None:
        if (block := self._blocks.get(key)) is not None and block.is_open:
            if block.transaction.has_written:
                logger.warning(
                    "a transaction was rolled back, because the thread or task that ran BEGIN has ended; "
                    "run COMMIT in the same one, or use begin() or a subsession"
                )
            block.transaction.rollback()

    def _hand_over(self, work: Callable[[], None]) -> None:
        if not self._session.is_forked:
            with suppress(ClosedError):
                self._session.backend.call_later(0.0, work)


def _has_begun(reference: weakref.ref[TransactionDispatcher], begun_in: int, thread: int, wait: Wait) -> bool:
    """See `LockUse.unowned`."""
    return thread == begun_in and (transaction := reference()) is not None and transaction.is_awaited_by(wait)


def _abandon_later(reference: weakref.ref[Blocks], key: int) -> None:
    """Roll back a block whose owner has ended. A finalizer may call this, so it takes no mutex."""
    if (blocks := reference()) is not None:
        blocks._hand_over(partial(blocks._abandon, key))


def _is_begin(text: str) -> bool:
    from crescando.query.postgres.executor import command_of

    return getattr(command_of(text), "verb", "") == "begin"


def _started_inside() -> StatementError:
    """Joining would let a ROLLBACK undo the caller's write, and running outside would let it survive one."""
    return StatementError(
        "this task or thread was started between another one's BEGIN and COMMIT, and cannot take part in "
        "that transaction; pass it the object of begin(), or use another session to work outside",
        sqlstate="25000",
    )
