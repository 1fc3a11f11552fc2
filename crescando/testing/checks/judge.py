"""A reference computation of the m-seq, the sequence of messages that routers agree on.

It shares no code with the routers and processes learned batches one message at a time. A `Judge`
supplies the expected destinations, and can be independent of the Config under test.
"""

from collections.abc import Mapping
from dataclasses import dataclass, field
from typing import Any, Protocol

from crescando.routing.base import Config, Refusal
from crescando.routing.batch import Message
from crescando.routing.ecast.messages import InstanceBatch
from crescando.types import MessageKind, ProcessId, Scope, instance_of, position


class Judge(Protocol):
    """A reference model of routing. ``view`` is the model's own representation of the configuration."""

    def is_member(self, view: Any, process: ProcessId) -> bool:
        """Return whether a process is a member."""
        ...

    def destset(self, view: Any, message: Message) -> Mapping[ProcessId, Scope] | None:
        """Return the destinations, or None for a refusal."""
        ...

    def suspects(self, view: Any, message: Message) -> frozenset[ProcessId]:
        """Return the processes that the message declares failed."""
        ...

    def after(self, view: Any, message: Message) -> Any:
        """Return the view after a configuration message."""
        ...


class ConfigJudge:
    """A `Judge` that delegates to the Config's own per-message methods."""

    def is_member(self, view: Config, process: ProcessId) -> bool:
        return view.is_member(process)

    def destset(self, view: Config, message: Message) -> Mapping[ProcessId, Scope] | None:
        try:
            return view.destset(message)
        except Refusal:
            return None

    def suspects(self, view: Config, message: Message) -> frozenset[ProcessId]:
        return view.suspects(message)

    def after(self, view: Config, message: Message) -> Config:
        return view.apply(message)


@dataclass(frozen=True, slots=True)
class LogEntry:
    """One message of the reference log."""

    position: int
    message: Message
    destinations: Mapping[ProcessId, Scope] | None
    """None if the message was refused."""
    shared: bytes


@dataclass(slots=True)
class ReferenceLog:
    """The reference m-seq, with statistics.

    Attributes
    ----------
    suspected : dict of ProcessId to int
        The position at which each process was declared failed or left.
    mixed_batches : int
        The number of instances with a configuration message and other messages.
    void, gaps, duplicates : int
        The number of messages skipped for each reason.
    gap_instances : set of int
        The instances in which a message was skipped because an earlier one of its sender is missing.
    view : Any
        The judge's view after the last message.
    """

    entries: list[LogEntry] = field(default_factory=list)
    suspected: dict[ProcessId, int] = field(default_factory=dict)
    mixed_batches: int = 0
    void: int = 0
    gaps: int = 0
    duplicates: int = 0
    gap_instances: set[int] = field(default_factory=set)
    view: Any = None


def build_log(learned: list[tuple[int, InstanceBatch | None]], view: Any, judge: Judge) -> ReferenceLog:
    """Compute the reference log from learned batches, one message at a time."""
    result = ReferenceLog()
    high: dict[ProcessId, int] = {}
    for instance, batch in learned:
        index = 0
        kinds: list[MessageKind] = []
        for submission in () if batch is None else batch.submissions:
            for offset in range(len(submission)):
                message = submission.message(offset)
                at = position(instance, index)
                index += 1
                kinds.append(message.kind)
                view = _append(result, high, message, at, submission.shared, view, judge)
        if MessageKind.CONFIG in kinds and len(kinds) > 1:
            result.mixed_batches += 1
    result.view = view
    return result


def _append(
    result: ReferenceLog,
    high: dict[ProcessId, int],
    message: Message,
    at: int,
    shared: bytes,
    view: Any,
    judge: Judge,
) -> Any:
    """Append a message unless it is void, a duplicate or after a gap; return the next view."""
    sender = message.sender
    is_member = judge.is_member(view, sender) and sender not in result.suspected
    is_join = message.kind is MessageKind.CONFIG and message.number == 1
    if not is_member and (not is_join or sender in result.suspected):
        result.void += 1
        return view
    expected = high.get(sender, 0) + 1
    if message.number < expected:
        result.duplicates += 1
        return view
    if message.number > expected:
        result.gaps += 1
        result.gap_instances.add(instance_of(at))
        return view
    destinations = judge.destset(view, message)
    after, suspects = view, frozenset[ProcessId]()
    if destinations is not None and message.kind is MessageKind.CONFIG:
        suspects = judge.suspects(view, message)
        after = judge.after(view, message)
    if not is_member and not judge.is_member(after, sender):
        result.void += 1
        return view
    high[sender] = message.number
    result.entries.append(LogEntry(at, message, destinations, shared))
    for process in suspects:
        result.suspected[process] = at
    return after
