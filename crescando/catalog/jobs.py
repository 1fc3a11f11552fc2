"""What named load jobs have written, in order to distinguish a repeat from another write under one name.

A job commits each epoch once, whatever a second load contains. These records decide whether that load is
skipped as a repeat or refused. Applying it is never safe, because a rerun can produce different rows.
"""

from collections import Counter
from collections.abc import Iterable, Sequence
from typing import NamedTuple

from crescando.errors import JobDifference

EPOCHS_MAX = 32
"""Number of records per job: those of its first epoch, where a restarted count collides, and its latest."""

EARLIER_EPOCHS_MAX = 256
"""Number of records, over all jobs, besides the latest of each. They enlarge every copy of the Config."""

MODE_MAX = 64
"""Maximum length of `Fingerprint.mode`."""


class Fingerprint(NamedTuple):
    """A summary of what a load writes.

    Attributes
    ----------
    mode : str
        The write mode and its options.
    columns : int
        A hash of the names of the load's columns.
    has_all_columns : bool
        Whether these were all of the table's columns.
    rows : tuple of (int, int), or None
        A digest of the rows, and one that leaves out timestamps; None if the rows are not known.
    """

    mode: str
    columns: int
    has_all_columns: bool
    rows: tuple[int, int] | None = None


class JobWrite(NamedTuple):
    """A committed epoch of a job. `previous` is the epoch that the job committed before it, if any."""

    table: int
    job: str
    epoch: int
    previous: int | None
    fingerprint: Fingerprint


def retained(writes: Sequence[JobWrite], jobs: Iterable[tuple[int, str, int]]) -> tuple[JobWrite, ...]:
    """Return the records of the remembered jobs that are within the limits, oldest first."""
    latest = {(table, job): epoch for table, job, epoch in jobs}
    kept: list[JobWrite] = []
    n_of_job: Counter[tuple[int, str]] = Counter()
    n_earlier = 0
    for write in reversed(writes):
        key = write.table, write.job
        if key not in latest:
            continue
        n_of_job[key] += 1
        if write.epoch != latest[key]:
            is_wanted = write.previous is None or n_of_job[key] < EPOCHS_MAX
            if not is_wanted or n_earlier == EARLIER_EPOCHS_MAX:
                continue
            n_earlier += 1
        kept.append(write)
    return tuple(reversed(kept))


def difference(writes: Sequence[JobWrite], epoch: int, load: Fingerprint) -> JobDifference | None:
    """Return how a load differs from the `writes` of its job, or None if they show no difference."""
    for write in writes:
        if write.epoch == epoch:
            return _between(write.fingerprint, load)
    later = [each for each in writes if each.epoch > epoch]
    if _was_omitted(writes, epoch) and all(_between(each.fingerprint, load) for each in later):
        return "epoch"
    return None


def is_recorded(writes: Sequence[JobWrite], epoch: int) -> bool:
    """Return whether the `writes` of a job show what it did in an epoch, as `difference` requires."""
    has_rows = any(each.epoch == epoch and each.fingerprint.rows is not None for each in writes)
    return has_rows or _was_omitted(writes, epoch)


def _was_omitted(writes: Sequence[JobWrite], epoch: int) -> bool:
    return any(epoch < x.epoch and (x.previous is None or x.previous < epoch) for x in writes)


def _between(committed: Fingerprint, load: Fingerprint) -> JobDifference | None:
    if committed.mode != load.mode:
        return "mode"
    # An unchanged program names more columns after the table has gained one.
    if committed.columns != load.columns and not (committed.has_all_columns and load.has_all_columns):
        return "columns"
    if committed.rows is None or load.rows is None or committed.rows == load.rows:
        return None
    return "timestamps" if committed.rows[1] == load.rows[1] else "rows"
