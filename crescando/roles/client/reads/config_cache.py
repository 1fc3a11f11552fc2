"""Cache the routing Config in a client, for basic reads and bulk loads (RB13 §6.7).

Configuration messages are not delivered to clients, so the cache is updated from refusals and from the
leader's replies. A stale Config costs only time, because storage processes check every request against their
own.
"""

from msgspec.structs import replace

from crescando.errors import RemoteProtocolError
from crescando.routing.base import Config
from crescando.routing.ecast.config_history import ConfigHistory
from crescando.routing.ecast.messages import ConfigRequest, ConfigState
from crescando.types import NO_POSITION, ProcessId

REQUEST_INTERVAL_S = 0.1
"""Minimum interval between Config requests to the leader."""


class ConfigCache:
    """The newest Config that a client has received.

    Attributes
    ----------
    position : int
        The log position after which the Config was current.
    n_replies : int
        The number of Config replies from routers, including those that brought nothing new.
    router_position : int
        The highest log position in those replies.
    """

    def __init__(self, me: ProcessId, config_type: type[Config]) -> None:
        self.me = me
        self.position: int = NO_POSITION
        self.n_replies = 0
        self.router_position: int = NO_POSITION
        self.wake_at_s: float | None = None
        self._config_type = config_type
        self._config: Config | None = None
        self._needs_refresh = False
        self._requested_s: float | None = None
        self._history = ConfigHistory()

    @property
    def config(self) -> Config | None:
        """The cached Config, or None unless this client is a member of it."""
        return self._config if self._config is not None and self._config.is_member(self.me) else None

    def request(self, *, wants_config: bool = True, after: int = 0) -> ConfigRequest:
        """Return a request to which the leader can reply with a difference."""
        return ConfigRequest(wants_config, after=after, known=self._history.latest)

    def completed(self, state: ConfigState) -> ConfigState | None:
        """Return a reply with its whole Config, or None if the request must be repeated."""
        config = self._history.restored(state.config, state.base)
        return None if config is None else replace(state, config=config, base=b"")

    def on_reply(self, position: int, encoded: bytes) -> None:
        """Record a router's reply."""
        self.update(position, encoded)
        self.n_replies += 1
        self.router_position = max(self.router_position, position)
        self._needs_refresh = False

    def update(self, position: int, encoded: bytes) -> None:
        """Cache a Config if it is newer. Empty and malformed ones are ignored."""
        if not encoded:
            return
        if position > self.position:
            try:
                self._config = self._config_type.decode(encoded)
            except RemoteProtocolError:
                return
            self.position = position

    def adopt(self, position: int, config: Config) -> None:
        """Like `update`, for the Config of a router in this process."""
        if position > self.position:
            self.position, self._config = position, config

    def refresh(self) -> None:
        """Request the Config again, because the cached one is missing or may be stale."""
        self._needs_refresh = True

    def poll(self, now_s: float, lead: ProcessId | None) -> list[tuple[ProcessId, ConfigRequest]]:
        """Return the request to send to the leader now, if one is due."""
        self.wake_at_s = None
        if not self._needs_refresh or lead is None:
            return []
        if self._requested_s is not None and now_s < self._requested_s + REQUEST_INTERVAL_S:
            self.wake_at_s = self._requested_s + REQUEST_INTERVAL_S
            return []
        self._requested_s = now_s
        self.wake_at_s = now_s + REQUEST_INTERVAL_S
        return [(lead, self.request())]
