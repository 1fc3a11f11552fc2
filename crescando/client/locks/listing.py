"""Lists the locks of all clients, and which of their parties wait for each other.

No process has the whole graph. The manager knows the waits that it decides, but only by numbers, and each
client knows its own parties and the waits that its rights cover. `Listing.fetch` asks all of them at once.

Example: a session of server A holds row 1, and sessions of server B wait for that row and for each other.

1. A reports its party 7 with a process ID and a table lock. It does not know that row 1 is awaited.
2. B reports that its party 3 waits in the manager, and that its party 4 waits for party 3.
3. The manager reports that party 7 of A blocks party 3 of B, which adds the row to the locks of the former.
"""

from collections.abc import Callable, Mapping
from contextlib import suppress
from typing import Literal, NamedTuple

import msgspec

from crescando.client.futures.promise import Promise
from crescando.client.futures.waiting import Steps, block_all
from crescando.client.locks.questions import Questions
from crescando.errors import ClosedError
from crescando.locking.messages import ListedWait, Question, key_of
from crescando.locking.modes import LockMode, LockStrength
from crescando.locking.queues import ADVISORY, NEW_OBJECTS, Name, NameWait, Party, TableWait, Wait
from crescando.types import ProcessId

LISTING_S = 1.0
"""How long a listing waits for the manager and the other clients. It omits those that are late."""

_TOPIC = "listing"

_EXPELLED = ProcessId("", "")
"""Stands for a client while it has no identity."""

_ROW_MODES = LockMode.ACCESS_SHARE, LockMode.ROW_SHARE, LockMode.EXCLUSIVE, LockMode.ACCESS_EXCLUSIVE
"""The mode that stands for each `LockStrength`, as in PostgreSQL."""


class Lock(NamedTuple):
    """A lock on a table, a row or the name of a new object. `key` is that of the manager."""

    kind: Literal["relation", "tuple", "object"]
    table: int
    mode: LockMode
    key: bytes = b""


class PartyId(NamedTuple):
    """A party of any client. Its `number` is 0 if only the client is known."""

    client: ProcessId
    number: int


class Description(msgspec.Struct):
    """The session of a server to which a party belongs. Only servers interpret the `details`."""

    pid: int
    statement: str
    details: bytes


class Waiting(msgspec.Struct):
    """The wait of a party.

    Attributes
    ----------
    table : int or None
        The id of the table, `ADVISORY` or `NEW_OBJECTS`; None if the party's client has not answered.
    lock : Lock or None
        None also for an advisory lock, and for all rows of a table.
    is_central : bool
        Whether the manager decides it.
    """

    table: int | None
    lock: Lock | None
    is_central: bool
    blockers: set[PartyId]


class ListedParty(msgspec.Struct):
    """A session of a server, or any other party that waits. Only the former lists what it has `held`."""

    description: Description | None = None
    held: set[Lock] = msgspec.field(default_factory=set)
    waiting: Waiting | None = None


Parties = dict[PartyId, ListedParty]


class ListingAnswer(msgspec.Struct):
    """The parties of one client."""

    parties: list[tuple[PartyId, ListedParty]]


_Asked = tuple[Promise[dict[ProcessId, bytes]], Promise[tuple[ListedWait, ...]]]

_decode = msgspec.msgpack.Decoder(ListingAnswer).decode


class Listing:
    """Answers the listings of other clients, and fetches those of its own. It is thread-safe.

    Attributes
    ----------
    describe : callable
        Returns the sessions of the servers that use the client. It must not block.
    """

    def __init__(self, questions: Questions) -> None:
        self._questions, self._state = questions, questions.state
        self.describe: Callable[[], Mapping[Party, Description]] = dict
        questions.responders[_TOPIC] = self._respond

    @property
    def client(self) -> ProcessId:
        """The name of this client in a listing."""
        return self._state.backend.process or _EXPELLED

    def fetch(self) -> Parties:
        """Return the parties of this client and of all that answer. It blocks for up to `LISTING_S`.

        A row is listed only while a party waits for it.
        """
        asked = self._ask_others()
        block_all(asked or (), 1.5 * LISTING_S)  # Their timers stop if the store is closed.
        return self._combine(asked)

    def fetch_steps(self) -> Steps[Parties]:
        """Like `fetch`, for the store's thread."""
        yield from (asked := self._ask_others()) or ()
        return self._combine(asked)

    def _combine(self, asked: _Asked | None) -> Parties:
        answers = asked[0].result() if asked and asked[0].done() else {}
        waits = asked[1].result() if asked and asked[1].done() else ()
        parties = self._own()
        for answer in answers.values():
            with suppress(msgspec.DecodeError):
                parties.update(_decode(answer).parties)
        for each in waits:
            if each.client != self.client and each.client not in answers:
                unknown = Waiting(table=None, lock=None, is_central=True, blockers=set())
                parties[PartyId(each.client, each.party)] = ListedParty(waiting=unknown)
            _add_central_wait(parties, each)
        return parties

    def _ask_others(self) -> _Asked | None:
        questions = self._questions
        with suppress(ClosedError):
            if self._state.backend.reaches_leader:
                return questions.ask(_TOPIC, b"", timeout_s=LISTING_S), questions.list_waits(LISTING_S)
        return None

    def _respond(self, question: Question, answer: Callable[[bytes | None], None]) -> None:
        answer(msgspec.msgpack.encode(ListingAnswer(list(self._own().items()))))

    def _own(self) -> Parties:
        """Return the parties of this client at one moment."""
        listed = {party: ListedParty(description) for party, description in self.describe().items()}
        queues, me = self._state.queues, self.client
        with self._state.mutex:
            for table, modes in queues.table_holders.items():
                for mode, holders in modes.items():
                    for party in {each.party for each in holders} & listed.keys():
                        listed[party].held.add(_relation(table, mode))
            for name in queues.name_waits:
                for holder, strength in queues.holders.get(name, {}).items():
                    if holder.party in listed and (lock := _named(name, strength)):
                        listed[holder.party].held.add(lock)
            for wait in queues.all_waits():
                listed.setdefault(wait.holder.party, ListedParty()).waiting = self._waiting(wait, me)
            return {self._id_of(party, me): each for party, each in listed.items()}

    def id_of(self, party: Party) -> PartyId:
        """Return the name of one of this client's parties in a listing. The caller holds the mutex."""
        return self._id_of(party, self.client)

    def _id_of(self, party: Party, me: ProcessId) -> PartyId:
        party.number = party.number or self._state.queues.next_number()
        return PartyId(me, party.number)

    def _waiting(self, wait: Wait, me: ProcessId) -> Waiting:
        blockers = {self._id_of(each.party, me) for each in self._state.queues.awaited_by(wait)}
        if isinstance(wait, NameWait):
            table = wait.name[0]
        elif isinstance(wait, TableWait):
            table = wait.table
        elif (schema := wait.context.table) is None:
            table = ADVISORY
        else:
            table, owner = schema.id, self._state.owner_of(schema.id)
            if owner is not None and owner.party is not wait.holder.party:
                blockers.add(self._id_of(owner.party, me))
            elif schema.locked_by is not None:
                blockers.add(PartyId(schema.locked_by, 0))
        return Waiting(table, _awaited(wait), bool(wait.number), blockers)


def awaited_kind(party: Party | None) -> str | None:
    """Return the kind of `Lock` that a party waits for, without stopping other parties."""
    wait = party.wait if party else None
    lock = _awaited(wait) if wait else None
    return lock.kind if lock else None


def _add_central_wait(parties: Parties, wait: ListedWait) -> None:
    """Replace the blockers that the waiter's client knows with those of the manager."""
    waiter = PartyId(wait.client, wait.party)
    waiting = parties[waiter].waiting if waiter in parties else None
    if waiting is None or not waiting.is_central or not wait.blockers:
        return
    waiting.blockers = {PartyId(each.client, each.party) for each in wait.blockers}
    if waiting.lock is None or waiting.lock.key != wait.key:
        return
    for client, party, strength in wait.blockers:
        if strength is not None and (holder := parties.get(PartyId(client, party))) is not None:
            holder.held.add(waiting.lock._replace(mode=_ROW_MODES[strength]))


def _awaited(wait: Wait) -> Lock | None:
    if isinstance(wait, TableWait):
        return _relation(wait.table, wait.mode)
    if isinstance(wait, NameWait):
        return _named(wait.name, wait.strength)
    table = wait.context.table
    return None if table is None else _relation(table.id, LockMode.ROW_EXCLUSIVE)


def _relation(table: int, mode: int) -> Lock:
    return Lock("relation", table, LockMode.ROW_SHARE if mode == LockMode.LOCKED_ROWS else LockMode(mode))


def _named(name: Name, strength: LockStrength) -> Lock | None:
    if name[0] == NEW_OBJECTS or name[1]:
        return Lock("tuple" if name[1] else "object", name[0], _ROW_MODES[strength], key_of(name))
    return None
