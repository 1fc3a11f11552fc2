"""Decides whether a transaction's commit validates the queries of a write."""

from contextlib import AbstractContextManager, nullcontext

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.query.execute.plans import SqlPlan
from crescando.query.writes.joined import JoinedWrite


def validating(plan: SqlPlan, dispatcher: Dispatcher) -> AbstractContextManager[None]:
    """Have a transaction validate the queries on which a write depends.

    With row locks, READ COMMITTED does so only for a join, which computes values before it locks rows.
    """
    if not (plan.is_write and isinstance(dispatcher, TransactionDispatcher)):
        return nullcontext()
    mode = dispatcher.mode
    is_exempt = mode.locks and mode.is_read_committed and not mode.is_read_only
    return nullcontext() if is_exempt and not isinstance(plan, JoinedWrite) else dispatcher.writing()
