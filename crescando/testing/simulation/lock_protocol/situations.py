"""Count the messages and the rare situations of a run, so that a soak can show its coverage."""

from collections import Counter

from crescando.locking.delegate import LockDelegate
from crescando.locking.messages import Delegate, Granted, LockReplies, LockRequests, Recall, Surrender


def count_requests(counted: Counter[str], requests: LockRequests) -> None:
    """Count what a client sends."""
    for item in requests.items:
        counted[type(item).__name__.lower()] += 1
        if isinstance(item, Surrender):
            counted["surrender_voluntary"] += item.is_voluntary
            counted["surrender_with_waits"] += bool(item.waits)


def count_replies(counted: Counter[str], replies: LockReplies, queues: LockDelegate) -> None:
    """Count what a client receives, before it handles that."""
    for item in replies.items:
        counted[type(item).__name__.lower()] += 1
        match item:
            case Delegate(space=None):
                counted["delegate_all"] += 1
                counted["delegation_crosses_recall"] += bool(queues.recalled)
            case Delegate():
                counted[f"delegate_{item.right.name.lower()}"] += 1
                counted["delegation_crosses_requests"] += len(queues.requests) > 1
            case Recall(space=None):
                counted["recall_all"] += 1
            case Recall():
                is_crossed = item.space in queues.recalled or item.space not in queues.rights
                counted["recall_crosses_surrender"] += is_crossed and not queues.owns_all
            case Granted():
                counted["grant_crosses_withdrawal"] += item.number not in queues.requests
                counted["examined_remotely"] += bool(item.examiners)
