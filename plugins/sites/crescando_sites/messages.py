"""Messages between sites, and the records of a site's Multi-Paxos log."""

from collections.abc import Callable
from functools import partial
from typing import Any

import msgspec

from crescando.consensus import Ballot, Declaration, MultiPaxos, Payloads
from crescando.types import ProcessId


class Site(msgspec.Struct, frozen=True, array_like=True):
    """A site, the term in which it joined (`generation`) and, if it rejoined, its first routers."""

    name: str
    generation: int = 0
    founders: tuple[ProcessId, ...] = ()


class View(msgspec.Struct, frozen=True, array_like=True):
    """The active sites of a term, the primary first. Only one site can use a given term."""

    term: int
    sites: tuple[Site, ...]

    def find(self, name: str) -> Site | None:
        """Return the active site of that name."""
        return next((site for site in self.sites if site.name == name), None)


class Claim(msgspec.Struct, frozen=True, array_like=True, tag="sites.claim"):
    """A coordinator starts to lead `view`, provided that its site is still in the term `parent`."""

    ballot: Ballot
    view: View
    parent: int


class Append[V](msgspec.Struct, frozen=True, array_like=True, tag="sites.append"):
    """The primary's log from instance `first` to its end; a heartbeat if there are no values."""

    ballot: Ballot
    view: View
    first: int
    values: tuple[V, ...]
    committed: int
    round: int

    @property
    def n_bytes(self) -> int:
        """The size by which Multi-Paxos limits its retained log."""
        return sum(getattr(value, "n_bytes", 0) for value in self.values)


class SiteSnapshot[V, S](msgspec.Struct, frozen=True, array_like=True, tag="sites.image"):
    """A site's state: the router's snapshot after instance `committed`, and the values after it."""

    ballot: Ballot
    view: View | None
    committed: int
    state: S
    values: tuple[V, ...]


class Stored(msgspec.Struct, frozen=True, array_like=True, tag="sites.stored"):
    """A backup site has ordered the primary's log up to `end`, and had no higher ballot in `round`."""

    ballot: Ballot
    end: int
    round: int


class Roster(msgspec.Struct, frozen=True, array_like=True):
    """The routers of one site; the higher `generation` and `number` are newer."""

    site: str
    generation: int
    number: int
    members: tuple[ProcessId, ...]


class Beacon(msgspec.Struct, frozen=True, array_like=True, tag="sites.beacon"):
    """A coordinator's heartbeat to the other sites.

    `view` is None until a returning site has its snapshot, and `is_established` once all its sites have
    adopted it. `attempt` identifies the coordinator's election within its site. With `is_transferring`, a
    long message within the site delays its acknowledgements.
    """

    site: Site
    attempt: int
    view: View | None
    is_established: bool
    suspects: tuple[str, ...]
    rosters: tuple[Roster, ...]
    is_transferring: bool = False


class RejoinRequest(msgspec.Struct, frozen=True, array_like=True, tag="sites.waiting"):
    """A router of a lost site has restarted without state and can found the site again."""


def declare(payloads: Payloads) -> list[Declaration]:
    """Declare the messages within and between sites."""
    generic: Any = (Append, SiteSnapshot)
    append, packed = generic[0][payloads.value], generic[0][payloads.packed]
    image = generic[1][payloads.value, payloads.snapshot]
    pack, unpack = partial(_convert, payloads.pack), partial(_convert, payloads.unpack)
    return [
        *MultiPaxos.messages(Payloads(append | Claim | image, image, packed | Claim | image, pack, unpack)),
        Declaration(append, sender=_leader, form=packed, pack=pack, unpack=unpack),
        Declaration(image, sender=_leader),
        *map(Declaration, (Stored, Beacon, RejoinRequest)),
    ]


def _leader(message: Any) -> Any:
    return message.ballot.node


def _convert(convert: Callable[[Any], Any], record: Any) -> Any:
    if not isinstance(record, Append):
        return record
    return msgspec.structs.replace(record, values=tuple(map(convert, record.values)))
