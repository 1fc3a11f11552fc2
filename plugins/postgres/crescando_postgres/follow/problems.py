"""The errors of a follower."""

from crescando import errors


class FollowError(errors.CrescandoError):
    """A publication cannot be followed. The message has the cause and the fix."""


class SourceError(FollowError):
    """The source has refused a command with ``sqlstate``."""

    def __init__(self, message: str, sqlstate: str = "XX000") -> None:
        super().__init__(message)
        self.sqlstate = sqlstate


class TransientError(FollowError):
    """The source is unreachable or busy, which may pass by itself."""


class LockedError(TransientError):
    """A transaction on the source holds a lock that a command needs."""


class StaleLinkError(Exception):
    """A connection has inherited a setting that no longer exists, so it must be replaced."""


class StoppedError(Exception):
    """Unwinds a thread that was asked to stop."""


def cannot_resume(cause: str) -> FollowError:
    """Return the error for a copy that the slot cannot bring up to date."""
    return FollowError(f"{cause}; start with --recopy to copy the tables again")


def is_transient(error: Exception) -> bool:
    """Return whether an error stems from an outage of the source or the store."""
    lost = errors.LostError, errors.ReadLostError, errors.LoadLostError, errors.LoadGoneError
    silent = errors.DeadlineError, errors.NoQuorumError, errors.TransportError
    return isinstance(error, (TransientError, *lost, *silent))


def is_refusal(error: Exception) -> bool:
    """Return whether the source or the store refuses a definition or a value, so that a retry would fail."""
    passing = TransientError, errors.TableChangedError, errors.TableInUseError, errors.LockNotAvailableError
    return isinstance(error, FollowError | errors.StatementError) and not isinstance(error, passing)


def retry_delay_s(error: Exception, wasted_s: float) -> float:
    """Return the pause after a failure. A copy that keeps failing must not keep the source busy."""
    return 0.5 if is_transient(error) else min(2 + 5 * wasted_s, 600)
