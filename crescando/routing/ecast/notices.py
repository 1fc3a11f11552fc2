"""Build the leader's stability notices: `Stable` for senders and `StableUpTo` for followers.

A message is *stable* once each destination has confirmed it or been declared failed. Notices carry a
watermark and list only the exceptions. A refusal is final as soon as it is learned, whereas a message is
known to be *lost* (no replica confirmed one of its ranges) only when no confirmation is outstanding.
"""

from collections.abc import Iterable, Mapping

from crescando.routing.base import Config, NotStable
from crescando.routing.ecast.backlog import RefusedInstances
from crescando.routing.ecast.messages import Stable, StableUpTo
from crescando.routing.ecast.mseq import MSeq
from crescando.routing.ecast.stability import SendWindow
from crescando.types import ProcessId, Verdict

LOST = "too many replicas of a range failed before confirming it, so it may or may not have been applied"


def exceptions_of(
    refused: Mapping[int, str], lost: Iterable[int], *, acknowledged_upto: int, upto: int
) -> tuple[NotStable, ...]:
    """Return a sender's refused and lost messages above `reported`; lost ones only up to `upto`."""
    found = [
        NotStable(number, Verdict.REFUSED.value, reason)
        for number, reason in sorted(refused.items())
        if acknowledged_upto < number
    ]
    found += [
        NotStable(number, Verdict.LOST.value, LOST)
        for number in sorted(lost)
        if acknowledged_upto < number <= upto
    ]
    return tuple(found)


def stable_notices[C: Config](
    senders: Iterable[ProcessId],
    mseq: MSeq[C],
    window: SendWindow[C],
    acknowledged: Mapping[ProcessId, int],
    credit: int,
) -> list[tuple[ProcessId, Stable]]:
    """Return a notice for each sender that has a new outcome or is no longer a member.

    `acknowledged` is the message number up to which each sender has confirmed receiving its outcomes.
    `credit` is the number of unstable bytes that each may have.
    """
    notices: list[tuple[ProcessId, Stable]] = []
    for sender in senders:
        upto = window.stable_of(sender, mseq.learned_of(sender))
        acknowledged_upto = acknowledged.get(sender, 0)
        refused, lost = mseq.refused.get(sender), window.lost.get(sender)
        exceptions: tuple[NotStable, ...] = ()
        if refused or lost:
            exceptions = exceptions_of(
                refused or {}, lost or (), acknowledged_upto=acknowledged_upto, upto=upto
            )
        if upto > acknowledged_upto or exceptions or sender in mseq.departed:
            notices.append((sender, Stable(upto, exceptions, credit)))
    return notices


def follower_notice[C: Config](learned: int, window: SendWindow[C], refusing: RefusedInstances) -> StableUpTo:
    """Return the notice that lets followers drop all instances up to `learned`, except the unstable ones.

    The stable instances need not be a prefix. The notice also carries the facts about losses, refusals and
    destinations that a follower cannot derive after dropping them.
    """
    return StableUpTo(
        instance=learned,
        lost=tuple((sender, n) for sender, numbers in window.lost.items() for n in sorted(numbers)),
        unstable=tuple(sorted(window.entries)),
        refusing=refusing.instances(),
        refusing_since=refusing.since,
        trimmed=tuple((p, box.trimmed) for p, box in window.outboxes.items() if box.trimmed >= 0),
    )
