"""When a group sends and delivers its bundles of messages under pipelined rounds (SC09 section 5.1)."""

from collections import deque

from crescando.errors import SpecError

INSTANCE_S = 0.0018
"""The default unit of kappa and eta; 60 units are slightly more than a one-way delay of 100 ms."""


def check_option(name: str, value: object, minimum: int) -> None:
    """Raise `SpecError` unless an option is an integer of at least `minimum`."""
    if isinstance(value, bool) or not isinstance(value, int) or value < minimum:
        raise SpecError(f"the option {name} must be an integer of at least {minimum}, not {value!r}")


class Schedule:
    """Seals a bundle every `eta` instances and delivers its round `kappa` instances later.

    The thesis counts consensus instances, which forces idle groups to run empty ones. Here an instance is
    `instance_s` of a clock that stops while the group waits for bundles. A group that is ahead therefore
    falls back into step with the others. Safety does not depend on the clock.
    """

    def __init__(self, kappa: int, eta: int, instance_s: float) -> None:
        check_option("kappa", kappa, 0)
        check_option("eta", eta, 1)
        if not (isinstance(instance_s, int | float) and 0 < instance_s < float("inf")):
            raise SpecError(f"the option instance_s must be a positive number, not {instance_s!r}")
        self._lag_s, self._period_s = kappa * instance_s, eta * instance_s
        self._paused_s, self._seal_s = 0.0, float("-inf")  # Total pause; the next seal on that clock.
        self._paused_at_s: float | None = None
        self._deliveries_s: deque[float] = deque()

    @property
    def seal_at_s(self) -> float:
        """The earliest time for the next bundle."""
        return self._seal_s + self._paused_s

    @property
    def deliver_at_s(self) -> float:
        """The time for the oldest undelivered round, or infinity."""
        return self._deliveries_s[0] + self._paused_s if self._deliveries_s else float("inf")

    def on_sealed(self, now_s: float) -> None:
        """Record that a bundle was sent."""
        self._seal_s = now_s - self._paused_s + self._period_s
        self._deliveries_s.append(now_s - self._paused_s + self._lag_s)

    def on_blocked(self, now_s: float) -> None:
        """Stop the clock until the round is delivered."""
        if self._paused_at_s is None:
            self._paused_at_s = now_s

    def on_delivered(self, now_s: float) -> None:
        """Record that the oldest round was delivered."""
        self._deliveries_s.popleft()
        if self._paused_at_s is not None:
            self._paused_s += now_s - self._paused_at_s
            self._paused_at_s = None
