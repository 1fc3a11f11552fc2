"""The progress of a ring change, computed from the reports of its receivers."""

from collections.abc import Mapping
from dataclasses import dataclass
from typing import Literal

from crescando.roles.protocol.migration import CopyProgress, TransferId
from crescando.routing.rubberband.changes import RingChange
from crescando.routing.rubberband.placement import RangeSize
from crescando.types import ProcessId

MoveState = Literal["planning", "queued", "copying", "done", "dropped", "failed"]


@dataclass(frozen=True, slots=True)
class Progress:
    """The progress of a ring change.

    Attributes
    ----------
    state : str
        ``planning`` until the change is in the log, ``queued`` behind other changes (transfers may
        already run), ``copying``, and finally ``done``, ``dropped``, or ``failed`` if it never started.
    copies, ready : int
        The total and completed numbers of range transfers.
    rows, rows_total : int
        The rows received, and the total as far as known.
    n_bytes, bytes_total : int
        The corresponding estimated sizes.
    eta_s : float or None
        Estimated seconds until the last row arrives, or None if unknown.
    blocker : str
        What the change is waiting for.
    """

    state: MoveState = "planning"
    copies: int = 0
    ready: int = 0
    rows: int = 0
    rows_total: int = 0
    n_bytes: int = 0
    bytes_total: int = 0
    eta_s: float | None = None
    blocker: str = ""

    @property
    def percent(self) -> float:
        """The percentage completed, from 0 to 100."""
        if self.state == "done":
            return 100.0
        if self.rows_total:
            return min(99.9, 100.0 * self.rows / self.rows_total)
        return min(99.9, 100.0 * self.ready / self.copies) if self.copies else 0.0

    def __str__(self) -> str:
        text = f"{self.state}, {self.percent:.0f} %"
        if self.rows_total:
            text += f", {self.rows:,} of {self.rows_total:,} rows"
        if self.eta_s is not None and self.state == "copying":
            text += f", {self.eta_s:.0f} s left"
        return text + (f"; blocked by: {self.blocker}" if self.blocker else "")


@dataclass(frozen=True, slots=True)
class TransferReports:
    """The progress of unfinished range transfers, and the receivers that did not reply in time."""

    copies: Mapping[TransferId, CopyProgress]
    silent: frozenset[ProcessId] = frozenset()


def progress_of(
    change: RingChange,
    n_ahead: int,
    reports: TransferReports,
    planned: tuple[RangeSize, ...] = (),
) -> Progress:
    """Sum the progress of a change's transfers.

    `n_ahead` is the number of changes queued before it. `planned` holds the estimated size of each transfer,
    which is used until its receiver reports the actual size.
    """
    rows = n_bytes = rows_total = bytes_total = 0
    eta_s: float | None = 0.0
    blocker = ""
    for index, copy in enumerate(change.copies):
        report = reports.copies.get(TransferId(change.id, index))
        all_rows, all_bytes = planned[index] if planned else (0, 0)
        if report is not None and report.n_rows:
            all_rows, all_bytes = report.n_rows, report.n_bytes
        rows_total, bytes_total = rows_total + all_rows, bytes_total + all_bytes
        if index in change.ready:
            rows, n_bytes = rows + all_rows, n_bytes + all_bytes
            continue
        if report is None:
            if copy.receiver in reports.silent:
                blocker = blocker or f"{copy.receiver} is not responding"
            eta_s = None
            continue
        rows, n_bytes = rows + report.rows, n_bytes + report.bytes
        blocker = blocker or report.blocker
        left = all_rows - report.rows
        if eta_s is not None and left > 0:
            eta_s = max(eta_s, left / report.rows_s) if report.rows_s > 0 else None
    if n_ahead and change.is_complete:
        blocker = "the previous change"
    return Progress(
        "queued" if n_ahead else "copying",
        len(change.copies),
        len(change.ready),
        rows,
        rows_total,
        n_bytes,
        bytes_total,
        eta_s,
        blocker,
    )
