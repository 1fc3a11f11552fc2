"""Compares concurrent queries on large, changing tables with PostgreSQL, for a range of seeds."""

import argparse
import gc
import sys
from collections import Counter

from tests.query.composed.comparison import postgres
from tests.query.composed.large.engine import REAL_ROWS
from tests.query.composed.large.history import EVENTS, differences
from tests.sql.differential import postgres_unavailable


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help="the number of seeds")
    parser.add_argument("--rounds", type=int, default=1 + len(EVENTS), help="the rounds of each seed")
    parser.add_argument(
        "--rows",
        type=int,
        default=30_000,
        help=f"the rows of the largest tables; up to {REAL_ROWS // 2}, thresholds are lowered in proportion",
    )
    options = parser.parse_args()
    if options.rows < 100 or options.rows % 2:
        parser.error("--rows must be even and at least 100")
    if reason := postgres_unavailable():
        sys.exit(reason)
    sys.stdout.reconfigure(line_buffering=True)
    gc.set_threshold(100_000)
    counts = Counter(differences=0)
    with postgres() as oracle:
        for seed in range(options.seed, options.seed + options.seeds):
            for difference in differences(oracle, seed, counts, options.rows, options.rounds):
                counts["differences"] += 1
                print(difference)
            print(f"{counts['reads']} reads, {counts['differences']} differences, at seed {seed}")
    for name, count in sorted(counts.items()):
        print(f"{count:7} {name}")
    sys.exit(1 if counts["differences"] else 0)


if __name__ == "__main__":
    main()
