"""The isolation level and access mode of a transaction."""

from dataclasses import dataclass, replace
from functools import cached_property
from typing import Literal

from crescando.errors import StatementError

Level = Literal["serializable", "repeatable read", "read committed"]

_LEVELS: dict[str, Level] = {
    "serializable": "serializable",
    "repeatable read": "repeatable read",
    "read committed": "read committed",
    "read uncommitted": "read committed",
}


@dataclass(frozen=True)
class Mode:
    """Without a `level`, a transaction is serializable, and each of its statements reads the latest state."""

    level: Level | None = None
    is_read_only: bool = False
    locks: bool = False

    @staticmethod
    def of(isolation: str | None, read_only: bool, locks: bool = False) -> Mode:
        """Validate a user's arguments. With `locks`, the default level is PostgreSQL's."""
        if not isinstance(locks, bool):
            raise StatementError(f"locks must be True or False, not {locks!r}")
        if locks:
            return Mode.of("read committed" if isolation is None else isolation, read_only).with_locks
        if isolation is None and read_only is False:
            return DEFAULT_MODE
        level = _LEVELS.get(isolation.lower().replace("_", " ")) if isinstance(isolation, str) else None
        if level is None and isolation is not None:
            raise StatementError(
                f"unknown isolation level {isolation!r}; use 'serializable', 'repeatable read' or "
                "'read committed'"
            )
        if not isinstance(read_only, bool):
            raise StatementError(f"read_only must be True or False, not {read_only!r}")
        return _MODES[level, read_only]

    def changed(self, isolation: str | None, read_only: bool | None) -> Mode:
        """Return the mode with the options that are not None.

        DEFERRABLE needs no option: it asks for a snapshot that cannot conflict, as every read-only one is.
        """
        mode = Mode.of(isolation or self.level, self.is_read_only if read_only is None else read_only)
        return replace(mode, locks=self.locks)

    @cached_property
    def with_locks(self) -> Mode:
        """The same mode with row locks."""
        return replace(self, locks=True)

    @cached_property
    def is_read_committed(self) -> bool:
        """Whether queries are exempt from validation."""
        return self.level == "read committed"

    @cached_property
    def reads_snapshot(self) -> bool:
        """Whether all statements read the state at which the first one ran."""
        return (self.is_read_only or self.level is not None) and not self.is_read_committed


DEFAULT_MODE = Mode()

_MODES = {(x, y): Mode(x, y) for x in (None, *_LEVELS.values()) for y in (False, True)}
