"""The errors that this package adds to those of crescando."""

from crescando.errors import ClosedError, DeadlineError


class BlockedError(DeadlineError):
    """Flow control held a message back until the timeout. The message was not sent."""

    applied = "no"


class StoppedError(ClosedError):
    """The member has stopped permanently, for example because it was expelled."""
