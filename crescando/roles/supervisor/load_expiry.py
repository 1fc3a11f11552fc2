"""Decide when a supervisor ends a bulk load whose lease has expired.

Invariants:

- A lease runs on this supervisor's clock from the delivery of its start or renewal, so it is never cut short.
- A load of `SESSION_JOBS` that has reserved its keys keeps them only briefly once its session has ended.
- Supervisors act in name order, each one a fixed delay after the previous one.
- The Config refuses to expire a load that has since been renewed or ended.
"""

from collections.abc import Sequence

from crescando.process import earliest
from crescando.routing.control import ExpireLoad
from crescando.routing.loads import Load
from crescando.routing.store import StoreConfig
from crescando.types import SESSION_JOBS, LoadId, ProcessId

RETRY_S = 5.0
"""Delay before an expiry that had no effect is submitted again."""

ORPHAN_LEASE_S = 3.0
"""The lease of an orphaned load. It lets a session that has reconnected under a new identity publish it."""


class LoadExpiry:
    """One supervisor's timers for the leases of open loads.

    `delay_s` is how much longer each supervisor waits than the previous one.
    """

    def __init__(self, me: ProcessId, delay_s: float) -> None:
        self.me = me
        self.wake_at_s: float | None = None
        self._delay_s = delay_s
        self._config: StoreConfig | None = None
        self._expires_s: dict[tuple[LoadId, int], float] = {}
        """When each lease expires, by load and renewal count."""

    def poll(self, config: StoreConfig, supers: Sequence[ProcessId], now_s: float) -> list[ExpireLoad]:
        """Return the expiries to submit now."""
        if config is not self._config:
            self._config = config
            known, self._expires_s = self._expires_s, {}
            for load in config.loads.open:
                key = load.id, load.renewals
                self._expires_s[key] = known.get(key, now_s + load.lease_ms / 1000)
                if _is_orphaned(load, config):
                    self._expires_s[key] = min(self._expires_s[key], now_s + ORPHAN_LEASE_S)
        if not self._expires_s or self.me not in supers:
            self.wake_at_s = None
            return []
        delay_s = sorted(supers).index(self.me) * self._delay_s
        due = [key for key, expires_s in self._expires_s.items() if now_s >= expires_s + delay_s]
        for key in due:
            self._expires_s[key] = now_s + RETRY_S
        first_s = earliest(*self._expires_s.values())
        self.wake_at_s = None if first_s is None else first_s + delay_s
        return [ExpireLoad(load, renewals) for load, renewals in due]


def _is_orphaned(load: Load, config: StoreConfig) -> bool:
    return load.is_sealed and load.job.startswith(SESSION_JOBS) and not config.is_member(load.id.sender)
