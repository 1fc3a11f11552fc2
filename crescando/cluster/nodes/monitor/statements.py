"""List the statements that a cluster is preparing."""

from collections.abc import Iterable

from crescando.roles.protocol.branches import PreparationProgress
from crescando.roles.protocol.discovery import ProcessState


def being_prepared(processes: Iterable[ProcessState]) -> list[PreparationProgress]:
    """Return each statement once, with the progress of its slowest process."""
    reports: dict[bytes, list[PreparationProgress]] = {}
    for process in processes:
        for each in process.preparing:
            reports.setdefault(each.token, []).append(each)
    return [min(own, key=lambda each: (not each.is_waiting, each.share_done)) for own in reports.values()]
