"""The part that one transaction contributes to the shared commit of a round."""

from collections.abc import Mapping
from dataclasses import dataclass, field

from crescando.client.futures.pending import Pending
from crescando.client.locks.locker import Locker
from crescando.client.transactions.buffer.layout import TableLayout, Values
from crescando.client.transactions.buffer.lookups import Found, Lookup
from crescando.roles.protocol.commits import HeldLock
from crescando.roles.protocol.requests import Request


@dataclass(slots=True, eq=False)
class Effects:
    """What a transaction's commit validates and changes."""

    locker: Locker
    locks: list[HeldLock]
    expected: list[tuple[Lookup, Found]] = field(default_factory=list)
    rows: list[tuple[TableLayout, Mapping[Values, Values | None]]] = field(default_factory=list)
    """The new row for each key, or None if it is deleted."""
    inserts: list[tuple[TableLayout, list[Request]]] = field(default_factory=list)
    """Those into tables without a primary key."""
    done: Pending = field(default_factory=Pending)
    """The position of the shared commit, or None if that has had no effect."""
    is_sent: bool = False
    """Whether a round has taken it."""
    is_withdrawn: bool = False
    sessions: tuple[int, ...] = ()
    """The transaction's `Dispatcher.sessions`."""

    @property
    def is_empty(self) -> bool:
        """Whether there is nothing to validate or change, as after writes that were all undone."""
        return not (self.expected or self.rows or any(requests for _, requests in self.inserts))
