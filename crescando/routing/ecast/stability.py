"""The send window: routed instances that are waiting for their destinations' confirmations.

`RouterLog` adds the instances, and `Router` reports the confirmations. A message is *stable* once each
destination has confirmed it or been declared failed (*suspected*). It is *lost* if, by then, too few replicas
have confirmed one of its key ranges.

Sources: RB13 Alg. 2, lines 11–12 and 17–27; EC11 §4.6 (quiescence).

Invariants:

- An entry is a whole consensus instance, and leaves the window when no confirmation is awaited.
- A later suspicion only removes a process from the awaited set; it never changes destinations or scopes.
- Each sender's messages become stable in order, and depend only on their own destinations, so a slow
  destination delays only the senders that address it.
"""

from collections import deque
from collections.abc import Callable, Iterable, Mapping, Set
from itertools import combinations
from typing import Protocol, runtime_checkable

import msgspec
import numpy as np

from crescando.routing.base import Config, Refusal
from crescando.routing.batch import Delivery, Submission
from crescando.routing.ecast.mseq import MessageRun
from crescando.routing.ecast.split import Deliveries, RunSplit
from crescando.routing.ecast.split import split as split
from crescando.types import INDEX_BITS, KeyRange, MessageKind, ProcessId, Scope, position


@runtime_checkable
class RangeAware(Protocol):
    """A Config that knows the key ranges of each process.

    With other Configs, every destination of a write is assumed to hold all of its ranges.
    """

    def wanted(self, process: ProcessId) -> Scope:
        """Return the key ranges that `process` owns or is receiving.

        A receiver's confirmation counts: if all owners of a range failed before confirming, it has taken
        over, because the last live owner is never declared failed.
        """
        ...


class SenderGroup(msgspec.Struct, eq=False):
    """The senders in one instance whose messages have the same destinations.

    Tracking them separately keeps a sender from waiting for other senders' destinations. `is_complete` is
    true once each destination has confirmed or is suspected.
    """

    destinations: frozenset[ProcessId]
    senders: list[ProcessId]
    is_complete: bool


class WindowEntry[C: Config](msgspec.Struct, eq=False):
    """One instance in the send window.

    Attributes
    ----------
    last, sizes : dict of ProcessId to int
        For each destination, the position of its last message and the size of its deliveries.
    awaited, confirmed : set of ProcessId
        The destinations that must still confirm, and those that have. Suspected ones may be in neither.
    n_bytes, config_bytes : int
        The size of the instance, and of its configuration messages alone.
    """

    instance: int
    runs: list[MessageRun[C]]
    deliveries: Mapping[ProcessId, tuple[Delivery, ...]]
    last: dict[ProcessId, int]
    awaited: set[ProcessId]
    groups: list[SenderGroup]
    confirmed: set[ProcessId] = set()
    n_bytes: int = 0
    config_bytes: int = 0
    sizes: dict[ProcessId, int] = {}

    @property
    def is_complete(self) -> bool:
        """Whether every destination has confirmed or is suspected."""
        return not self.awaited

    def restore(self, awaited: Set[ProcessId], confirmed: Set[ProcessId]) -> None:
        """Restore the confirmation state from a snapshot."""
        self.awaited, self.confirmed = set(awaited), set(confirmed)
        for group in self.groups:
            group.is_complete = group.destinations.isdisjoint(awaited)

    def lost(self, group: SenderGroup) -> list[tuple[ProcessId, int]]:
        """Return the (sender, number) of each lost message of a complete group.

        Configuration messages are never lost, because the routers apply them.
        """
        if group.destinations <= self.confirmed:
            return []
        found: list[tuple[ProcessId, int]] = []
        senders = set(group.senders)
        for run in self.runs:
            if run.submission.sender not in senders:
                continue
            kinds = run.submission.kind[run.start : run.stop]
            for route_id, target in enumerate(run.routes.routes):
                if isinstance(target, Refusal):
                    continue
                on_route = run.routes.group == route_id
                # Messages with the same route and kind have the same outcome.
                for kind in (MessageKind.READ, MessageKind.WRITE):
                    members = np.flatnonzero(on_route & (kinds == kind))
                    is_read = kind is MessageKind.READ
                    if len(members) and not _is_covered(target, self.confirmed, run.config, is_read=is_read):
                        first = run.submission.first + run.start
                        found.extend((run.submission.sender, first + index) for index in members.tolist())
        return found


def _is_covered(
    target: Mapping[ProcessId, Scope], confirmed: set[ProcessId], config: Config, *, is_read: bool
) -> bool:
    """Return whether every scope was confirmed: a read's by its destination, a write's by enough owners."""
    if is_read:
        return all(process in confirmed for process, scope in target.items() if scope)
    remaining = confirmed.intersection(target)
    n_spare = min(getattr(config, "min_replicas", 1), len(target)) - 1
    return len(remaining) > n_spare >= 0 and all(
        _is_held(target, remaining.difference(spared), config) for spared in combinations(remaining, n_spare)
    )


def _is_held(target: Mapping[ProcessId, Scope], confirmed: set[ProcessId], config: Config) -> bool:
    """Return whether some destinations together have all ranges of a write."""
    if not isinstance(config, RangeAware):
        return True
    held = [owned for process in target if process in confirmed for owned in config.wanted(process)]
    wanted = [key_range for scope in target.values() for key_range in scope]
    return all(_covers(held, key_range) for key_range in wanted)


def _covers(held: Iterable[KeyRange], wanted: KeyRange) -> bool:
    """Return whether the union of `held` contains `wanted`."""
    reached = wanted.low
    for low, high in sorted(held):
        if low > reached:
            return False
        reached = max(reached, high + 1)
        if reached > wanted.high:
            return True
    return False


def entry_of[C: Config](
    instance: int, runs: list[MessageRun[C]], suspected: set[ProcessId]
) -> WindowEntry[C]:
    """Route the runs of an instance and return its window entry.

    The processes in `suspected` are not awaited, although they remain destinations of the messages that
    precede their suspicion.
    """
    if len(runs) == 1 and not suspected and not runs[0].submission.has_config:
        return _entry_of_run(instance, runs)
    splits: list[RunSplit] = []
    addressed: dict[ProcessId, set[ProcessId]] = {}
    n_bytes = config_bytes = 0
    counted: Submission | None = None
    for run in runs:
        submission = run.submission
        begin = position(instance, run.base)
        positions = np.arange(begin + run.start, begin + run.stop)
        run_split = RunSplit(submission, run.start, run.routes, positions, run.joined)
        splits.append(run_split)
        addressed.setdefault(submission.sender, set()).update(run_split.last)
        if submission is not counted:
            # The runs of one submission are adjacent, so this counts it once.
            counted = submission
            n_bytes += submission.n_bytes
            config_bytes += submission.config_bytes
    last, sizes = (splits[0].last, splits[0].sizes) if len(splits) == 1 else _merge_splits(splits)
    awaited = last.keys() - suspected
    groups: dict[frozenset[ProcessId], SenderGroup] = {}
    for sender, destinations in addressed.items():
        key = frozenset(destinations)
        group = groups.get(key)
        if group is None:
            group = groups[key] = SenderGroup(key, [], key.isdisjoint(awaited))
        group.senders.append(sender)
    return WindowEntry(
        instance=instance,
        runs=runs,
        deliveries=Deliveries(splits, last),
        last=last,
        awaited=awaited,
        groups=list(groups.values()),
        n_bytes=n_bytes,
        config_bytes=config_bytes,
        sizes=sizes,
    )


def _entry_of_run[C: Config](instance: int, runs: list[MessageRun[C]]) -> WindowEntry[C]:
    """Return the entry of an instance that has one run of data messages and suspects no process."""
    run = runs[0]
    submission, begin = run.submission, instance << INDEX_BITS | run.base
    run_split = RunSplit(submission, run.start, run.routes, np.arange(begin + run.start, begin + run.stop))
    last = run_split.last
    group = SenderGroup(frozenset(last), [submission.sender], not last)
    deliveries = Deliveries((run_split,), last)
    return WindowEntry(
        instance, runs, deliveries, last, set(last), [group], set(), submission.n_bytes, 0, run_split.sizes
    )


def _merge_splits(splits: Iterable[RunSplit]) -> tuple[dict[ProcessId, int], dict[ProcessId, int]]:
    """Merge the last positions and sizes, by destination, of runs in log order."""
    last: dict[ProcessId, int] = {}
    sizes: dict[ProcessId, int] = {}
    for run_split in splits:
        last |= run_split.last
        for process, size in run_split.sizes.items():
            sizes[process] = sizes.get(process, 0) + size
    return last, sizes


class Outbox[C: Config](msgspec.Struct):
    """The entries that one destination has not confirmed, in log order.

    Attributes
    ----------
    n_bytes : int
        The full size of these instances, all of which is retained for this destination.
    n_sent, in_flight_bytes : int
        How many entries were sent on the current connection, and the size of their deliveries.
    previous : int
        The last position sent on this connection, or reported by the destination.
    trimmed : int
        The position of the last message for this destination that has left the window.
    is_open : bool
        Whether the destination has reported its position, so that sending may proceed.
    is_starved : bool
        Whether the destination has asked for deliveries beyond its credit.
    """

    process: ProcessId
    entries: deque[WindowEntry[C]] = msgspec.field(default_factory=deque)
    n_bytes: int = 0
    n_sent: int = 0
    previous: int = -1
    trimmed: int = -1
    is_open: bool = False
    is_starved: bool = False
    in_flight_bytes: int = 0

    def open(self, delivered: int) -> None:
        """Start sending after the position that the destination has reached."""
        self.close()
        self.is_open, self.previous = True, delivered
        for entry in self.entries:
            if entry.last[self.process] > delivered:
                break
            self.sent(entry)

    def sent(self, entry: WindowEntry[C]) -> None:
        """Count the next entry as sent."""
        process = self.process
        last = entry.last[process]
        if last > self.previous:
            self.previous = last
        self.n_sent += 1
        self.in_flight_bytes += entry.sizes[process]

    def close(self) -> None:
        """Stop sending until the destination resumes, and mark all entries as unsent."""
        self.is_open = False
        self.n_sent = 0
        self.in_flight_bytes = 0

    def remove(self, entry: WindowEntry[C]) -> None:
        """Drop an entry and close the outbox. Old entries become stable first, so the search is short."""
        self.entries.remove(entry)
        self.n_bytes -= entry.n_bytes
        self.close()

    def pop(self) -> WindowEntry[C]:
        """Drop the oldest entry."""
        entry = self.entries.popleft()
        self.n_bytes -= entry.n_bytes
        if self.n_sent:
            self.n_sent -= 1
            self.in_flight_bytes -= entry.sizes[self.process]
        return entry


class SendWindow[C: Config]:
    """The send window W of RB13 Alg. 2, indexed by destination and by sender.

    Methods that return a set of processes return the senders that may have new outcomes.

    Attributes
    ----------
    lost : dict of ProcessId to set of int
        For each sender, the lost numbers that it has not acknowledged.
    n_bytes, config_bytes : int
        The size of all unstable instances, and of their configuration messages alone.
    slow : set of ProcessId
        The destinations with more than `lag_bytes` unconfirmed.
    """

    def __init__(self, lag_bytes: int = 64 << 20) -> None:
        self.lag_bytes = lag_bytes
        self.entries: dict[int, WindowEntry[C]] = {}
        self.outboxes: dict[ProcessId, Outbox[C]] = {}
        self.lost: dict[ProcessId, set[int]] = {}
        self.n_bytes = 0
        self.config_bytes = 0
        self.slow: set[ProcessId] = set()
        # By sender, the first number and the group of each unstable run, in order.
        self._pending: dict[ProcessId, deque[tuple[int, SenderGroup]]] = {}

    def outbox(self, process: ProcessId) -> Outbox[C]:
        """Return a destination's outbox, creating it if necessary."""
        found = self.outboxes.get(process)
        if found is None:
            found = self.outboxes[process] = Outbox(process)
        return found

    def add(self, entry: WindowEntry[C]) -> set[ProcessId]:
        """Add a routed instance to the window and to its destinations' outboxes."""
        n_bytes, awaited, outboxes = entry.n_bytes, entry.awaited, self.outboxes
        self.entries[entry.instance] = entry
        self.n_bytes += n_bytes
        self.config_bytes += entry.config_bytes
        for process in entry.last:
            if process not in awaited:
                continue
            outbox = outboxes.get(process) or self.outbox(process)
            outbox.entries.append(entry)
            outbox.n_bytes += n_bytes
            if outbox.n_bytes > self.lag_bytes:
                self.slow.add(process)
        waiting: dict[ProcessId, SenderGroup] = {}
        settled: set[ProcessId] = set()
        for group in entry.groups:
            if group.is_complete:
                settled.update(self._settle(entry, group))
            else:
                for sender in group.senders:
                    waiting[sender] = group
        for run in entry.runs:
            submission = run.submission
            sender_group = waiting.get(submission.sender)
            if sender_group is None:
                continue
            pending = self._pending.get(submission.sender)
            if pending is None:
                pending = self._pending[submission.sender] = deque()
            pending.append((submission.first + run.start, sender_group))
        if not awaited:
            self._trim(entry)
        return settled

    def confirm(self, process: ProcessId, upto: int) -> set[ProcessId]:
        """Record a destination's confirmation of everything up to a position."""
        outbox = self.outboxes.get(process)
        settled: set[ProcessId] = set()
        if outbox is None:
            return settled
        entries = outbox.entries
        while entries and entries[0].last[process] <= upto:
            entry = outbox.pop()
            entry.confirmed.add(process)
            self._release(entry, process, settled)
        if self.slow:
            self._update_slow(outbox)
        return settled

    def _release(self, entry: WindowEntry[C], process: ProcessId, settled: set[ProcessId]) -> None:
        """Stop awaiting a process for one entry, and add the senders of completed groups to `settled`."""
        awaited = entry.awaited
        awaited.discard(process)
        for group in entry.groups:
            if not group.is_complete and group.destinations.isdisjoint(awaited):
                settled.update(self._settle(entry, group))
        if not awaited:
            self._trim(entry)

    def _update_slow(self, outbox: Outbox[C]) -> None:
        if outbox.n_bytes <= self.lag_bytes:
            self.slow.discard(outbox.process)

    def suspect(self, process: ProcessId) -> set[ProcessId]:
        """Stop awaiting a process that was declared failed."""
        outbox = self.outboxes.pop(process, None)
        self.slow.discard(process)
        settled: set[ProcessId] = set()
        for entry in outbox.entries if outbox is not None else ():
            self._release(entry, process, settled)
        return settled

    def drop_non_members(self, is_member: Callable[[ProcessId], bool]) -> set[ProcessId]:
        """Stop awaiting all destinations that are no longer members."""
        gone = [p for p, outbox in self.outboxes.items() if outbox.entries and not is_member(p)]
        return set[ProcessId]().union(*map(self.suspect, gone))

    def stabilise(
        self,
        upto: int,
        lost: Iterable[tuple[ProcessId, int]],
        unstable: Set[int] = frozenset(),
        trimmed: Iterable[tuple[ProcessId, int]] = (),
    ) -> set[ProcessId]:
        """Apply the leader's notice on a follower: drop the instances up to `upto`, except `unstable`."""
        for sender, number in lost:
            self.lost.setdefault(sender, set()).add(number)
        settled: set[ProcessId] = set()
        for instance in [known for known in self.entries if known <= upto and known not in unstable]:
            entry = self.entries[instance]
            for process in entry.awaited:
                self.outboxes[process].remove(entry)
                self._update_slow(self.outboxes[process])
            entry.awaited.clear()
            for group in entry.groups:
                settled.update(self._advance(group))
            self._trim(entry)
        for process, at in trimmed:
            outbox = self.outbox(process)
            outbox.trimmed = max(outbox.trimmed, at)
        return settled

    def _settle(self, entry: WindowEntry[C], group: SenderGroup) -> Iterable[ProcessId]:
        """Record the lost messages of a group that awaits no more confirmations, and complete it."""
        for sender, number in () if group.destinations <= entry.confirmed else entry.lost(group):
            self.lost.setdefault(sender, set()).add(number)
        return self._advance(group)

    def _advance(self, group: SenderGroup) -> Iterable[ProcessId]:
        """Mark a group complete, and advance each sender's watermark over its leading complete runs."""
        group.is_complete = True
        for sender in group.senders:
            pending = self._pending.get(sender)
            while pending and pending[0][1].is_complete:
                pending.popleft()
            if pending is not None and not pending:
                del self._pending[sender]
        return group.senders

    def _trim(self, entry: WindowEntry[C]) -> None:
        del self.entries[entry.instance]
        self.n_bytes -= entry.n_bytes
        self.config_bytes -= entry.config_bytes
        outboxes = self.outboxes
        for process, last in entry.last.items():
            outbox = outboxes.get(process)
            if outbox is not None and last > outbox.trimmed:
                outbox.trimmed = last

    @property
    def n_pending(self) -> int:
        """The number of unstable runs; 0 when the window is quiescent."""
        return sum(map(len, self._pending.values()))

    def stable_of(self, sender: ProcessId, learned: int) -> int:
        """Return the number up to which a sender's outcomes are final; `learned` if none is pending."""
        pending = self._pending.get(sender)
        return pending[0][0] - 1 if pending else learned

    def retain(self, senders: Set[ProcessId], is_present: Callable[[ProcessId], bool]) -> None:
        """Discard the lost numbers of all other senders, and the empty outboxes of absent processes."""
        for sender in [known for known in self.lost if known not in senders]:
            del self.lost[sender]
        for process, outbox in list(self.outboxes.items()):
            if not outbox.entries and not is_present(process):
                del self.outboxes[process]

    def forget_acknowledged(self, submissions: Iterable[Submission]) -> None:
        """Discard the lost numbers that learned submissions acknowledge."""
        if self.lost:
            for submission in submissions:
                self.forget_lost(submission.sender, submission.acknowledged)

    def forget_lost(self, sender: ProcessId, acknowledged: int) -> None:
        """Discard a sender's lost numbers up to `acknowledged`."""
        known = self.lost.get(sender)
        if known is not None:
            known.difference_update([number for number in known if number <= acknowledged])
            if not known:
                del self.lost[sender]
