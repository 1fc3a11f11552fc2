"""The default scenario of the ordering simulation: a small Config that routes to groups of processes.

It is the minimum that exercises every ordering rule: destinations and scopes depend on all earlier
configuration messages, some messages are refused, and processes join, leave, move and are declared failed.
"""

import hashlib
import random
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from typing import Self

import msgspec

from crescando.routing.base import Config, Refusal
from crescando.routing.batch import Message
from crescando.testing.checks.groups_judge import GroupsJudge, GroupsView, view_of
from crescando.testing.harness.scenario import Draft
from crescando.types import FULL_RING, RING_MAX, KeyRange, MessageKind, ProcessId, Scope


class JoinGroup(msgspec.Struct, frozen=True, array_like=True, tag="enter"):
    """Adds the sender to the smallest group."""


class LeaveGroup(msgspec.Struct, frozen=True, array_like=True, tag="leave"):
    """Removes the sender."""


class Accuse(msgspec.Struct, frozen=True, array_like=True, tag="accuse"):
    """Declares another process failed; no vote is needed."""

    accused: ProcessId


class MoveToGroup(msgspec.Struct, frozen=True, array_like=True, tag="move"):
    """Moves a process to another group."""

    process: ProcessId
    group: int


_DECODER = msgspec.msgpack.Decoder(JoinGroup | LeaveGroup | Accuse | MoveToGroup)
_STATE = msgspec.msgpack.Decoder(tuple[tuple[tuple[ProcessId, ...], ...], bool])


@dataclass(frozen=True, slots=True)
class GroupsConfig:
    """A Config that routes a write to all members of one group, and a read to one of them.

    Parameters
    ----------
    groups : tuple of tuple of ProcessId
        The sorted members of each group, which split the ring evenly in that order. A data message's `table`
        is the index of its group.
    notifies_all : bool
        Whether a configuration message goes to all processes. Otherwise it goes only to the old and new
        members of the groups that it changes, so that others can lag far behind.
    """

    groups: tuple[tuple[ProcessId, ...], ...]
    notifies_all: bool = True

    @classmethod
    def of(cls, processes: Sequence[ProcessId], n_groups: int, *, notifies_all: bool = True) -> Self:
        """Assign processes to groups round-robin."""
        groups: list[list[ProcessId]] = [[] for _ in range(n_groups)]
        for index, process in enumerate(sorted(processes)):
            groups[index % n_groups].append(process)
        return cls(tuple(tuple(group) for group in groups), notifies_all)

    def is_member(self, process: ProcessId) -> bool:
        return any(process in group for group in self.groups)

    def members(self) -> frozenset[ProcessId]:
        return frozenset(process for group in self.groups for process in group)

    def destset(self, message: Message) -> Mapping[ProcessId, Scope]:
        """Return the destinations; raise `Refusal` for an empty or unknown group or an invalid change."""
        if message.kind is MessageKind.CONFIG:
            return dict.fromkeys(sorted(self._notified(self._after(message))), ())
        if not 0 <= message.table < len(self.groups) or not self.groups[message.table]:
            raise Refusal(f"group {message.table} is empty")
        group = self.groups[message.table]
        if message.kind is MessageKind.READ:
            return {group[message.replica_offset % len(group)]: message.ranges}
        return {
            process: tuple(_overlap(message.ranges, index, len(group))) for index, process in enumerate(group)
        }

    def apply(self, message: Message) -> Self:
        return self._after(message)

    def suspects(self, message: Message) -> frozenset[ProcessId]:
        """Return the process that leaves or is accused."""
        return self.members() - self._after(message).members()

    def encode(self) -> bytes:
        return msgspec.msgpack.encode((self.groups, self.notifies_all))

    @classmethod
    def decode(cls, data: bytes) -> Self:
        return cls(*_STATE.decode(data))

    def digest(self) -> bytes:
        return hashlib.blake2b(self.encode(), digest_size=16).digest()

    def _notified(self, after: Self) -> set[ProcessId]:
        pairs = zip(self.groups, after.groups, strict=True)
        concerned = [pair for pair in pairs if self.notifies_all or pair[0] != pair[1]]
        return {process for pair in concerned for group in pair for process in group}

    def _after(self, message: Message) -> Self:
        sender, members = message.sender, self.members()
        try:
            body = _DECODER.decode(message.payload)
        except msgspec.MsgspecError:
            raise Refusal("the message is not a group change") from None
        match body:
            case JoinGroup() if sender not in members and message.number == 1:
                smallest = min(range(len(self.groups)), key=lambda index: (len(self.groups[index]), index))
                return self._moved(sender, smallest)
            case _ if sender not in members:
                return self
            case LeaveGroup() if len(members) > 1:
                return self._moved(sender, None)
            case Accuse(accused) if accused in members and accused != sender:
                return self._moved(accused, None)
            case MoveToGroup(process, group) if process in members and 0 <= group < len(self.groups):
                return self._moved(process, group)
        raise Refusal(f"{body} is not valid in the current configuration")

    def _moved(self, process: ProcessId, into: int | None) -> Self:
        groups = [{member for member in group if member != process} for group in self.groups]
        if into is not None:
            groups[into].add(process)
        return replace(self, groups=tuple(tuple(sorted(group)) for group in groups))


def _overlap(ranges: Scope, index: int, n: int) -> Scope:
    """Intersect `ranges` with part `index` of `n` equal parts of the ring."""
    first, last = index * (RING_MAX + 1) // n, (index + 1) * (RING_MAX + 1) // n - 1
    cut = (KeyRange(max(low, first), min(high, last)) for low, high in ranges)
    return tuple(part for part in cut if part.low <= part.high)


class GroupsScenario:
    """A `Scenario` of small reads, writes and group changes, some of them invalid."""

    judge = GroupsJudge()

    def founders(self, rng: random.Random) -> tuple[ProcessId, ...]:
        return tuple(ProcessId("member", f"m{n}", 1) for n in range(1, rng.randint(3, 6) + 1))

    def genesis(self, rng: random.Random, founders: Sequence[ProcessId]) -> Config:
        n_groups = rng.randint(1, 3)
        return GroupsConfig.of(founders, n_groups, notifies_all=n_groups < 3)

    def view(self, config: Config) -> GroupsView:
        assert isinstance(config, GroupsConfig)
        return view_of(config.groups, notifies_all=config.notifies_all)

    def join(self, process: ProcessId) -> bytes:
        return msgspec.msgpack.encode(JoinGroup())

    def suspect(self, process: ProcessId) -> bytes:
        return msgspec.msgpack.encode(Accuse(process))

    def draw(self, rng: random.Random, me: ProcessId, processes: Sequence[ProcessId]) -> Draft:
        roll = rng.random()
        if roll < 0.12:
            return Draft(MessageKind.CONFIG, -1, (), self._change(rng, processes))
        kind = MessageKind.WRITE if roll < 0.7 else MessageKind.READ
        table = rng.choice((0, 0, 0, 1, 1, 2)) if rng.random() < 0.95 else rng.choice((-1, 7))
        low, high = sorted((rng.getrandbits(64), rng.getrandbits(64)))
        ranges = rng.choice(((FULL_RING,), (KeyRange(low, high),), (KeyRange(low, low),)))
        return Draft(kind, table, ranges, rng.randbytes(rng.choice((0, 3, 40))))

    def _change(self, rng: random.Random, processes: Sequence[ProcessId]) -> bytes:
        roll = rng.random()
        if roll < 0.05:
            return b"\xc1 is no message"
        if roll < 0.09:
            return msgspec.msgpack.encode(LeaveGroup())
        if roll < 0.12:
            return msgspec.msgpack.encode(JoinGroup())
        return msgspec.msgpack.encode(MoveToGroup(rng.choice(processes), rng.randrange(4)))
