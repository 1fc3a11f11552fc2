"""End the open transactions that keep a closing session or an exiting program waiting.

Both finish their pending writes first, and those wait for locks without a deadline. A transaction that nobody
waits for is left alone, since an exit handler may still commit it.
"""

import weakref
from collections.abc import Callable, Iterable, Sequence
from contextlib import suppress
from typing import TYPE_CHECKING

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.locks.table import LockTable
from crescando.errors import ClosedError

if TYPE_CHECKING:
    from crescando.client.transactions.dispatcher import TransactionDispatcher

RECHECK_S = 0.5


def abort_when_awaited(
    sessions: Sequence[Dispatcher],
    transactions: Iterable[TransactionDispatcher],
    is_due: Callable[[], bool] | None = None,
) -> None:
    """Abort each transaction once one of the sessions waits for it. The first one's store checks for that."""
    references = list(map(weakref.ref, transactions))

    def remaining() -> list[TransactionDispatcher]:
        return [x for x in (each() for each in references) if x is not None and x.can_continue]

    def check_later() -> None:
        if remaining():
            with suppress(ClosedError):
                sessions[0].backend.call_later(RECHECK_S, check)

    def check() -> None:
        if is_due is None or is_due():
            waits = [wait for each in set(map(LockTable.of, sessions)) for wait in each.all_waits()]
            for each in remaining():
                if any(map(each.is_awaited_by, waits)):
                    each.abort_if_open(ClosedError(_ABORTED))
        check_later()

    check_later()


_ABORTED = "the transaction was rolled back, because it held up the end of its session or program"
