"""All members in one process, connected in memory."""

from collections.abc import Iterator, Mapping, Sequence
from types import TracebackType
from typing import Any, Self

from crescando_groups.catalog import configure
from crescando_groups.driver import Driver, LoopThread
from crescando_groups.group import Group


class _MemoryWire:
    def __init__(self, me: str, running: dict[str, Driver]) -> None:
        self._me, self._running = me, running

    def transmit(self, frames: list[tuple[str, bytes]]) -> None:
        for peer, data in frames:
            if peer in self._running:
                self._running[peer].on_frame(self._me, data)

    def close(self) -> None:
        if self._running.pop(self._me, None):
            for driver in self._running.values():
                driver.on_connection(self._me, False)


class LocalGroups(Mapping[str, Group]):
    """The `Group` of each member, by name. Leaving the ``with`` block closes them all."""

    def __init__(self, members: dict[str, Group]) -> None:
        self._members = members

    def __getitem__(self, member: str) -> Group:
        if member not in self._members:
            raise KeyError(f"there is no member {member!r}; use one of {', '.join(self._members)}")
        return self._members[member]

    def __iter__(self) -> Iterator[str]:
        return iter(self._members)

    def __len__(self) -> int:
        return len(self._members)

    def close(self) -> None:
        """Close every member and discard undelivered messages."""
        for group in self._members.values():
            group.close(linger_s=0.0)

    def __enter__(self) -> Self:
        return self

    def __exit__(
        self, kind: type[BaseException] | None, error: BaseException | None, trace: TracebackType | None
    ) -> None:
        self.close()


def local(groups: Mapping[str, Sequence[str]], **choices: Any) -> LocalGroups:
    """Start all members in this process, on one background thread.

    Parameters
    ----------
    groups : mapping
        The member names of each group.
    **choices
        Guarantees such as ``order="total"``, or ``protocol``; also ``settings`` and the protocol's options.
    """
    configuration = configure(groups, **choices)
    members = [configuration.member(me) for me in configuration.topology.members]
    thread = LoopThread("crescando-groups", len(members))
    drivers = {member.context.me: Driver(member, thread) for member in members}
    running = dict(drivers)
    for me, driver in drivers.items():
        driver.wire = _MemoryWire(me, running)

    def connect() -> None:
        # One callback, so that no frame is transmitted before both ends are connected.
        for driver in drivers.values():
            for peer in driver.member.context.links:
                driver.on_connection(peer, True)
            with driver.changed:
                driver.schedule()

    thread.loop.call_soon_threadsafe(connect)
    return LocalGroups({me: Group(driver) for me, driver in drivers.items()})
