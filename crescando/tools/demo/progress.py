"""Progress reporting for the demo: terminal bars, or nothing with ``--json``."""

from collections.abc import Callable, Iterator
from contextlib import contextmanager
from typing import TYPE_CHECKING, Protocol

if TYPE_CHECKING:
    from rich.progress import Progress as Rich
    from rich.progress import TaskID


class ProgressReporter(Protocol):
    """Receives the progress of the demo's phases."""

    def begin(self, phase: str, total: int | None = None) -> None:
        """Start a phase of `total` steps, or of unknown length if None."""
        ...

    def update(self, done: int, note: str = "") -> None:
        """Set the number of completed steps in the current phase."""
        ...


class NoProgress:
    """A `ProgressReporter` that prints nothing."""

    def begin(self, phase: str, total: int | None = None) -> None:
        """Do nothing."""

    def update(self, done: int, note: str = "") -> None:
        """Do nothing."""


@contextmanager
def spinner() -> Iterator[Callable[[str], object]]:
    """Yield a function that names the current phase. Redrawing is infrequent, so as not to affect timings."""
    from rich.console import Console

    with Console().status("starting", refresh_per_second=2) as status:
        yield status.update


@contextmanager
def long_wait() -> Iterator[Callable[[str], object]]:
    """Like `spinner`, but on standard error, and with one line for each call if that is not a terminal."""
    from rich.console import Console

    console = Console(stderr=True)
    if console.is_terminal:
        with console.status("starting", refresh_per_second=2) as status:
            yield status.update
    else:
        yield console.out


@contextmanager
def bars() -> Iterator[ProgressReporter]:
    """Yield a reporter that draws one progress bar per phase."""
    from rich.progress import BarColumn, MofNCompleteColumn, Progress, TextColumn, TimeElapsedColumn

    columns = (
        TextColumn("{task.description:<21}"),
        BarColumn(bar_width=16),
        MofNCompleteColumn(),
        TimeElapsedColumn(),
        TextColumn("{task.fields[note]}"),
    )
    with Progress(*columns) as rich:
        yield _Bars(rich)


class _Bars:
    def __init__(self, rich: Rich) -> None:
        self._rich = rich
        self._task: TaskID | None = None
        self._total: int | None = None

    def begin(self, phase: str, total: int | None = None) -> None:
        self._finish()
        self._total = total
        self._task = self._rich.add_task(phase, total=total, note="")

    def update(self, done: int, note: str = "") -> None:
        if self._task is not None:
            self._rich.update(self._task, completed=done, note=note)

    def _finish(self) -> None:
        """Fill the current bar only if its length is unknown; a bar with a total keeps its last count."""
        if self._task is not None and self._total is None:
            self._rich.update(self._task, total=1, completed=1)
