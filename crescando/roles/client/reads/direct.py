"""A client's reads that go around the order: snapshot and basic ones, and questions to one replica.

Rules of the file: all of them are numbered in one series, and their answers by the same numbers
below 0, so that nobody takes one for a message. Each kind keeps its own; here they are only told apart.
"""

from __future__ import annotations

import itertools
from collections.abc import Callable, Collection, Container, Sequence

from crescando.engine.base import Partials, Results, Rows
from crescando.process import earliest
from crescando.protocol.messages import BasicRefused
from crescando.roles.client.reads.attempts import RetryingReader, Turn
from crescando.roles.client.reads.basic import BasicReader
from crescando.roles.client.reads.replica import ReplicaReads
from crescando.roles.client.reads.snapshot import SnapshotReader
from crescando.roles.client.tracking.in_flight import InFlight
from crescando.roles.client.tracking.reassembly import Answer
from crescando.roles.client.tracking.records import Behind, Executed, Stable, Waiting
from crescando.roles.limits import ClientLimits
from crescando.routing.base import Config
from crescando.routing.ecast.messages import ReadRefused
from crescando.types import ProcessId


class DirectReads:
    """The reads of one client that have no place in the order.

    Parameters
    ----------
    me : ProcessId
    limits : ClientLimits
    config_type : type
        Of the routing configuration.

    Attributes
    ----------
    snapshots : SnapshotReader
    basics : BasicReader
    replicas : ReplicaReads
    numbers : iterator of int
        Gives a number for whatever is asked outside the order, each once.
    is_active : bool
        False if there are no snapshot or basic reads, so that `flush` has nothing to do.
    """

    def __init__(self, me: ProcessId, limits: ClientLimits, config_type: type[Config]) -> None:
        numbers = self.numbers = itertools.count(1)
        self.is_active = False
        self.replicas = ReplicaReads(numbers)
        self.snapshots = SnapshotReader(me, numbers, limits)
        self.basics = BasicReader(me, numbers, limits, config_type)

    def __len__(self) -> int:
        """How many have no outcome, questions to one replica apart."""
        return len(self.snapshots) + len(self.basics)

    def request(self, asked: Sequence[Waiting], behind: Behind) -> None:
        """Take reads of one isolation, behind all others of it."""
        reads = self.basics if asked[0][1].isolation == "basic" else self.snapshots
        reads.request(asked, behind)
        self.is_active = True

    def hear(self, results: Results, now_s: float) -> None:
        """Learn how long a process took to answer."""
        self.basics.record_latency(results, now_s)
        self.snapshots.record_latency(results, now_s)

    def on_rows(self, rows: Rows | Partials) -> tuple[list[Stable | Executed], list[Answer]]:
        """Take the answers of many reads, none of which has parts; as `Runs.on_rows`."""
        # Those of one kind come together; of the others each is looked at by itself.
        return self._level_of(rows.number.item(0)).on_rows(rows)

    def find(self, number: int, at: int) -> InFlight | None:
        """Give the open attempt that an answer at a position belongs to."""
        if record := self.snapshots.find(number):
            return record if record.position in (-1, at) else None
        return self.basics.find(number)

    def finish(self, number: int) -> None:
        """Forget an attempt whose read has its outcome."""
        self._level_of(number).finish(number)

    def _level_of(self, number: int) -> RetryingReader:
        return self.snapshots if number in self.snapshots else self.basics

    def on_refused(
        self, process: ProcessId, refused: ReadRefused | BasicRefused, now_s: float
    ) -> list[InFlight]:
        """Give up refused attempts; gives those that must not be made again."""
        self.basics.on_refused(process, refused, now_s)
        return self.snapshots.on_refused(refused, now_s) if isinstance(refused, ReadRefused) else []

    def end_session(self, peer: ProcessId, now_s: float) -> None:
        """Learn that a session ended which may have carried questions or answers."""
        self.snapshots.lose_session()
        self.basics.on_disconnected(peer, now_s)

    def take_some(self, tokens: Container[int]) -> tuple[list[int], list[InFlight]]:
        """Forget reads that are called off; gives the tokens of those not sent, and open attempts."""
        unsent, attempts = self.snapshots.cancel(tokens)
        more_unsent, more_attempts = self.basics.cancel(tokens)
        return unsent + more_unsent, attempts + more_attempts

    def take_all(self) -> list[int]:
        """Forget every read; gives their tokens."""
        return self.snapshots.take_all() + self.basics.take_all()

    def flush(
        self,
        now_s: float,
        *,
        lead: ProcessId | None,
        lowest: int,
        seen: int,
        reachable: Collection[ProcessId],
        offset: Callable[[], int],
        hopeless: Exception | None,
    ) -> Turn:
        """Return the messages to send and the reads that have failed for good.

        Parameters
        ----------
        lowest : int
            The number of the session's first operation without an outcome.
        seen : int
            The highest log position that the session has observed.
        reachable : collection of ProcessId
            The connected storage processes.
        offset : callable
            Returns a number that spreads reads over the replicas.
        hopeless : Exception or None
            The error to report while the routers have no quorum.
        """
        turn = self.basics.flush(
            now_s, lead=lead, lowest=lowest, seen=seen, reachable=reachable, quorum_error=hopeless
        )
        snapshots = self.snapshots.flush(now_s, lead=lead, seen=seen, offset=offset)
        turn.send += snapshots.send
        turn.ended += snapshots.ended
        self.is_active = len(self) > 0
        return turn

    @property
    def wake_at_s(self) -> float | None:
        """When an attempt is given up or made again."""
        return earliest(self.snapshots.wake_at_s, self.basics.wake_at_s)


def basic_apart(asked: Collection[Waiting]) -> tuple[list[Waiting], list[Waiting]]:
    """Give the basic reads, which storage processes answer for a while without a majority, and the rest."""
    others = [each for each in asked if each[1].isolation != "basic"]
    basic = [each for each in asked if each[1].isolation == "basic"] if len(others) < len(asked) else []
    return basic, others
