"""The errors of a follower."""

from __future__ import annotations

from crescando.errors import CrescandoError


class FollowError(CrescandoError):
    """A publication cannot be followed. The message has the cause and the fix."""


class SourceError(FollowError):
    """The source has refused a command with ``sqlstate``."""

    def __init__(self, message: str, sqlstate: str = "XX000") -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


class TransientError(FollowError):
    """The source is unreachable or busy, which may pass by itself."""


class StoppedError(Exception):
    """Unwinds a thread that was asked to stop."""


def cannot_resume(cause: str) -> FollowError:
    """Return the error for a copy that the slot cannot bring up to date."""
    return FollowError(f"{cause}; start with --recopy to copy the tables again")


def retry_delay_s(error: Exception, wasted_s: float) -> float:
    """Return the pause after a failure. A copy that keeps failing must not keep the source busy."""
    return 0.5 if isinstance(error, TransientError) else min(2 + 5 * wasted_s, 600)
