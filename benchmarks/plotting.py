"""Figures without a display."""

from collections.abc import Iterator
from contextlib import contextmanager
from pathlib import Path
from typing import Any


@contextmanager
def figure(path: Path, n_panels: int = 1, *, n_rows: int = 1) -> Iterator[list[Any]]:
    """Yield the axes of rows of panels, then save them with legends."""
    from matplotlib.figure import Figure

    drawing = Figure(figsize=(1 + 5.5 * n_panels, 0.5 + 4 * n_rows), layout="constrained")
    yield (panels := list(drawing.subplots(n_rows, n_panels, squeeze=False).flat))
    for axes in panels:
        axes.legend()
    drawing.savefig(path)
