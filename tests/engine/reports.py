"""What writes did, one by one."""

from collections.abc import Iterable

from crescando.engine.write_results import WriteReport, Written


def reports(pieces: Iterable[Written]) -> list[WriteReport]:
    """Give what each write or transaction did."""
    return [report for written in pieces for report in written.reports()]
