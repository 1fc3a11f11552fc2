"""Timeouts and limits that all protocols share."""

from dataclasses import dataclass, fields

from crescando.errors import SpecError


@dataclass(frozen=True, slots=True)
class Settings:
    """Timeouts and limits of a member. All members must use the same values.

    Parameters
    ----------
    heartbeat_s : float
        The longest silence on a connection, and the longest delay of an acknowledgement.
    suspicion_s : float
        Silence after which a member is suspected. It grows after each false suspicion.
    window : int
        Messages of one sender that a trusted destination may leave unread before `send` blocks.
        Purging protocols use their option ``buffer`` instead.
    payload_bytes : int
        The largest payload.
    backlog_bytes : int
        Unacknowledged bytes for one member above which it is expelled if it is suspected, and `send`
        blocks otherwise.
    """

    heartbeat_s: float = 0.25
    suspicion_s: float = 1.0
    window: int = 256
    payload_bytes: int = 64 << 10
    backlog_bytes: int = 64 << 20

    def __post_init__(self) -> None:
        for field in fields(self):
            value = getattr(self, field.name)
            if not (isinstance(value, int | float) and 0 < value < float("inf")):
                raise SpecError(f"the setting {field.name} must be a positive number, not {value!r}")
        if self.suspicion_s <= 2 * self.heartbeat_s:
            raise SpecError("the setting suspicion_s must exceed twice heartbeat_s")
