"""The statistics of the other processes of a server that has several."""

import asyncio
from collections.abc import Callable, Collection
from dataclasses import replace
from typing import TYPE_CHECKING

import msgspec

from crescando_postgres.activity.backends import Backends, Counters
from crescando_postgres.activity.peers import Peers
from crescando_postgres.activity.statements import Entry, Login

if TYPE_CHECKING:
    from crescando.locking.messages import Question

_TOPIC = "postgres-statements"


class _Request(msgspec.Struct, frozen=True):
    """Asks the processes of one server for their entries or, with `discarded`, to remove some."""

    identity: bytes
    discarded: list[tuple[Login, int]] | None = None


_decode_request = msgspec.msgpack.Decoder(_Request).decode
_decode_entries = msgspec.msgpack.Decoder(list[Entry]).decode


class Siblings:
    """Combines the statistics of this process with those of its siblings, if it has any.

    Attributes
    ----------
    identity : bytes
        Shared by the processes of one server. It is empty for a server in one process.
    totals : dict
        The recent counters of the siblings, by database.
    """

    def __init__(self, peers: Peers, backends: Backends) -> None:
        self._peers, self._statements = peers, backends.statements
        self.identity = b""
        self.totals: dict[str, Counters] = {}

    def start(self) -> None:
        """Answer the siblings from now on. Call it in the server's loop."""
        if self.identity:
            self._loop = asyncio.get_running_loop()
            self._peers.respond_to(_TOPIC, self._respond)

    def entries(self) -> list[Entry]:
        """Return the entries of all processes that respond, the greatest total time first. This blocks."""
        if not self.identity:
            return self._statements.entries()
        answers = self._peers.ask_blocking(_TOPIC, msgspec.msgpack.encode(_Request(self.identity)))
        merged: dict[tuple[Login, str], Entry] = {}
        for entries in (self._statements.entries(), *map(_decode_entries, answers)):
            for each in entries:
                key = each.login, each.query
                merged[key] = _merged(merged[key], each) if key in merged else each
        return sorted(merged.values(), key=lambda each: -each.total_s)

    async def discard(self, entries: list[Entry]) -> None:
        """Remove some entries in all processes."""
        self._statements.discard(entries)
        if self.identity:
            request = _Request(self.identity, [(each.login, each.query_id) for each in entries])
            await self._peers.ask(_TOPIC, msgspec.msgpack.encode(request))

    def _respond(self, question: Question, answer: Callable[[bytes | None], None]) -> None:
        request = _decode_request(question.body)
        if request.identity != self.identity or self._loop.is_closed():
            answer(None)
        elif request.discarded is None:
            answer(msgspec.msgpack.encode(self._statements.entries()))
        else:
            self._loop.call_soon_threadsafe(self._discard, set(request.discarded), answer)

    def _discard(self, keys: Collection[tuple[Login, int]], answer: Callable[[bytes | None], None]) -> None:
        self._statements.discard([x for x in self._statements.entries() if (x.login, x.query_id) in keys])
        answer(None)


def _merged(first: Entry, second: Entry) -> Entry:
    return replace(
        first,
        since_s=min(first.since_s, second.since_s),
        n_calls=first.n_calls + second.n_calls,
        n_rows=first.n_rows + second.n_rows,
        total_s=first.total_s + second.total_s,
        squares=first.squares + second.squares,
        min_s=min(first.min_s, second.min_s),
        max_s=max(first.max_s, second.max_s),
    )
