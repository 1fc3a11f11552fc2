"""Formats the results. A ratio above 1 means that the follower is faster than the source."""

from collections.abc import Sequence
from statistics import geometric_mean

from benchmarks.apps.measure import Alone, Mixed
from benchmarks.report import markdown


def _milliseconds(seconds: float) -> str:
    return f"{seconds * 1e3:,.1f} ms"


def _alone_row(result: Alone) -> list[str]:
    source = _milliseconds(result.source_s)
    if result.follower_s is None:
        return [result.name, "", source, "", f"refused with {result.refusal}"]
    notes = []
    if result.is_cliff:
        notes.append("cliff")
    if result.n_cancelled:
        notes.append(f"{result.n_cancelled} cancelled")
    ratio = f"{result.source_s / result.follower_s:.3g}"
    return [result.name, _milliseconds(result.follower_s), source, ratio, ", ".join(notes)]


def alone(results: Sequence[Alone]) -> str:
    """Return a table of the statements, and a summary of those that the follower ran."""
    table = markdown(["Statement", "Follower", "Source", "Ratio", "Note"], list(map(_alone_row, results)))
    pairs = [(each.source_s, each.follower_s) for each in results if each.follower_s is not None]
    n_cliffs = sum(each.is_cliff for each in results)
    summary = f"Statements: {len(results)}. Refused: {len(results) - len(pairs)}. Cliffs: {n_cliffs}."
    if pairs:
        total = sum(theirs for theirs, _ in pairs) / sum(ours for _, ours in pairs)
        typical = geometric_mean(theirs / ours for theirs, ours in pairs)
        summary += f" The ratio of the total times is {total:.3g}, and the geometric mean {typical:.3g}."
    return f"{table}\n\n{summary}"


def mixes(results: Sequence[Mixed]) -> str:
    """Return a table of the runs of the mix."""
    rows = [
        [
            str(each.n_clients),
            f"{each.follower_rate:,.1f}",
            f"{each.source_rate:,.1f}",
            f"{each.follower_rate / each.source_rate:.3g}",
            _milliseconds(each.p95_s),
            str(each.n_failed),
            f"{each.write_rate:.0f}",
            f"{each.lag_p99_s:.2f} s",
        ]
        for each in results
    ]
    return markdown(["Clients", "Per second", "Source", "Ratio", "p95", "Failed", "Writes", "Lag, p99"], rows)
