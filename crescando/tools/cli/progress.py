"""Progress bars on standard error, which disappear when they end."""

from threading import Lock
from typing import TYPE_CHECKING

if TYPE_CHECKING:
    from rich.progress import Progress

WAITING = "waiting for its turn"


def transient_bar(*, auto_refresh: bool = True) -> Progress:
    """Return a display that has not been started."""
    from rich.console import Console
    from rich.progress import Progress

    return Progress(
        console=Console(stderr=True), auto_refresh=auto_refresh, transient=True, redirect_stdout=False
    )


class StatementBar:
    """The `PreparationObserver` of one statement. It appears with the first report, from any thread."""

    def __init__(self) -> None:
        self.is_preparing = False
        self._bar: Progress | None = None
        self._lock, self._is_closed = Lock(), False

    def on_progress(self, share_done: float, *, is_waiting: bool) -> None:
        """See `PreparationObserver.on_progress`."""
        self.is_preparing = True
        self._show(WAITING if is_waiting else "preparing", share_done)

    def on_prepared(self) -> None:
        """See `PreparationObserver.on_prepared`."""
        if self.is_preparing:
            self.is_preparing = False
            self._show("committing", 1.0)

    def _show(self, stage: str, share_done: float) -> None:
        with self._lock:
            if self._is_closed:
                return
            if self._bar is None:
                # A thread that is starting can receive Ctrl-C in place of the blocked main thread.
                self._bar = transient_bar(auto_refresh=False)
                self._bar.add_task(stage, total=1.0)
            self._bar.update(self._bar.task_ids[0], description=stage, completed=share_done, refresh=True)
            self._bar.start()

    def close(self) -> None:
        """Erase the bar, and ignore further reports."""
        with self._lock:
            self._is_closed = True
            if self._bar is not None:
                self._bar.stop()
