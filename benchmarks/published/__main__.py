"""Repeat the benchmarks whose figures are published, and update the results file and the pages."""

import argparse

from benchmarks.published import pages, runs
from benchmarks.report import ROOT, progress


def main() -> None:
    """Run the selected benchmarks. Each is recorded as soon as it has finished."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.published", description=__doc__)
    parser.add_argument(
        "--only",
        nargs="*",
        choices=runs.RUNS,
        default=list(runs.RUNS),
        metavar="RUN",
        help="none, to update only the pages, or some of: %(choices)s",
    )
    for name in parser.parse_args().only:
        progress(runs.RUNS[name].command)
        runs.execute(name)
        runs.record(name)
    for name, passages in pages.read_passages().items():
        page = ROOT / name
        page.write_text(pages.updated(page.read_text("utf-8"), passages, runs.read_results()), "utf-8")
    print("The figures are updated. Check that the sentences around them still hold.")


if __name__ == "__main__":
    main()
