"""Keep the work on which other sessions depend out of reach of `KeyboardInterrupt`.

Python runs signal handlers only in the main thread, where they can raise between any two calls. That thread
therefore leaves such work to the store's thread.
"""

from collections.abc import Callable

from crescando.client.execution.dispatcher import Dispatcher
from crescando.common.threads import is_main_thread


def run_uninterrupted(session: Dispatcher, work: Callable[[], None]) -> None:
    """Call `work`, at once unless this is the main thread. Calling it twice must be harmless."""
    if is_main_thread():
        session.backend.hand_over(work)
    else:
        work()


class _Disarmed:
    __slots__ = ("_callback",)

    _callback: Callable[[], object] | None

    def disarm(self) -> None:
        """Do nothing."""


class Finalizer(_Disarmed):
    """Calls a function when it is freed, unless it has been disarmed.

    Python discards a `KeyboardInterrupt` that arrives in `__del__`, so disarming removes that method.
    """

    __slots__ = ()

    def __init__(self, callback: Callable[[], object]) -> None:
        self._callback = callback

    def __del__(self) -> None:
        if (callback := getattr(self, "_callback", None)) is not None:
            callback()

    def disarm(self) -> None:
        """Drop the function."""
        self._callback, self.__class__ = None, _Disarmed  # type: ignore[assignment]
