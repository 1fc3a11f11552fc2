"""Track a client's configuration messages until they are stable or refused, and its Config queries."""

from collections.abc import Callable, Mapping

from crescando.errors import refusal_error
from crescando.roles.client.tracking.records import Completion
from crescando.routing.base import NotStable
from crescando.routing.ecast.messages import ConfigState


class PendingConfigs:
    """Configuration messages without an outcome; `queries` holds the tokens of pending Config queries."""

    def __init__(self) -> None:
        self.queries: list[int] = []
        self._tokens: dict[int, int] = {}
        self._following: ConfigState | None = None
        """The latest reply to a request for the Config `after` a message."""

    def __len__(self) -> int:
        return len(self._tokens)

    def add(self, number: int, token: int) -> None:
        """Track a submitted message."""
        self._tokens[number] = token

    def lowest(self, other: int) -> int:
        """Return the least of the messages' numbers and of another."""
        return min(next(iter(self._tokens), other), other)

    def on_reply(self, state: ConfigState) -> list[Completion]:
        """Complete the queries with the leader's reply. A reply without a Config answers another request."""
        if state.after:
            self._following = state
            return []
        return [] if not state.config else [Completion(token, outcome=state) for token in self.take_queries()]

    def take_queries(self) -> list[int]:
        """Remove and return the tokens of the queries."""
        queries, self.queries = self.queries, []
        return queries

    def take_above(self, last: int) -> list[tuple[int, int]]:
        """Remove the messages numbered above `last`; return their numbers and tokens."""
        return [(number, self._tokens.pop(number)) for number in list(self._tokens) if number > last]

    def on_stable(self, upto: int, excepted: Mapping[int, NotStable]) -> list[Completion]:
        """Complete the messages that are stable, up to number `upto`, and fail those in `excepted`."""
        completions = []
        for number in [number for number in self._tokens if number <= upto or number in excepted]:
            exception = excepted.get(number)
            error = None if exception is None else refusal_error(exception.reason)
            state = self._following if self._following and self._following.after >= number else None
            completions.append(Completion(self._tokens.pop(number), error is None, state, error))
        return completions

    def fail(
        self, error: Exception, predicate: Callable[[int], bool] = lambda number: True
    ) -> list[Completion]:
        """Fail the messages whose numbers satisfy the predicate."""
        failed = [number for number in self._tokens if predicate(number)]
        return [Completion(self._tokens.pop(number), error=error) for number in failed]
