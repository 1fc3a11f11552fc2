"""Keep a supervisor's recent cluster events, and answer clients' long-poll `Watch` requests.

Invariants:

- Events are kept in log order and the oldest are dropped. Each reply states where the history begins, so a
  client can detect a gap.
- A request waits until there are events or a gap to report, and is answered once.
- A reply holds all events of a log position or none, so a client can resume at any supervisor without missing
  or repeating an event.
"""

from collections import deque
from collections.abc import Iterable, Iterator

from crescando.roles.protocol.messages import Watch, WatchReply
from crescando.routing.events import Event, EventBody
from crescando.types import NO_POSITION, ProcessId

EVENTS_MAX = 4096
"""Maximum number of retained events."""

REPLY_EVENTS_MAX = 256
"""Maximum number of events per reply, exceeded only to complete a log position."""

WATCHERS_MAX = 1024
"""Maximum number of waiting requests. Beyond it the oldest gets an empty reply and may be repeated."""


class EventHistory:
    """The events at log positions after `since` and up to `upto`, and the requests that wait for more."""

    def __init__(self) -> None:
        self.since: int = NO_POSITION
        self.upto: int = NO_POSITION
        self._events: deque[Event] = deque()
        self._watching: dict[ProcessId, Watch] = {}
        self._due: dict[ProcessId, None] = {}

    def begin(self, position: int) -> None:
        """Start the history at the position of this supervisor's join."""
        self.since = self.upto = position
        self._due.update(dict.fromkeys(self._watching))

    def add(self, position: int, events: Iterable[EventBody]) -> None:
        """Record the events of a message. Called for every configuration message, in log order."""
        self.upto = position
        n = len(self._events)
        self._events.extend(Event(position, body) for body in events)
        if len(self._events) > n:
            self._due.update(dict.fromkeys(self._watching))
        while len(self._events) > EVENTS_MAX:
            self.since = self._events.popleft().position
        while self._events and self._events[0].position <= self.since:
            self._events.popleft()

    def watch(self, peer: ProcessId, watch: Watch) -> None:
        """Register a request, replacing an earlier one from the same peer."""
        self._watching.pop(peer, None)
        self._watching[peer] = watch
        self._due[peer] = None
        if len(self._watching) > WATCHERS_MAX:
            self._due[next(iter(self._watching))] = None

    def on_disconnected(self, peer: ProcessId) -> None:
        """Forget the request of a peer that has disconnected."""
        self._watching.pop(peer, None)
        self._due.pop(peer, None)

    def replies(self) -> Iterator[tuple[ProcessId, WatchReply]]:
        """Yield the replies that are due."""
        due, self._due = self._due, {}
        for peer in due:
            watch = self._watching[peer]
            events = self._after(watch.after)
            if events or watch.after < self.since or len(self._watching) > WATCHERS_MAX:
                del self._watching[peer]
                upto = max(self.upto, watch.after)
                if events and events[-1] is not self._events[-1]:
                    upto = events[-1].position
                yield peer, WatchReply(watch.request, self.since, upto, events)

    def _after(self, position: int) -> tuple[Event, ...]:
        """Return the first events after a position, without splitting those of one position."""
        found: list[Event] = []
        for event in self._events:
            if event.position <= position:
                continue
            if len(found) >= REPLY_EVENTS_MAX and event.position != found[-1].position:
                break
            found.append(event)
        return tuple(found)
