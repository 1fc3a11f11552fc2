"""Compares the generated statements of a range of seeds, and prints each difference."""

import argparse
import sys
from collections import Counter

from tests.query.composed.comparison import STATEMENTS_PER_SEED, differences, postgres
from tests.sql.differential import postgres_unavailable


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help=f"each has {STATEMENTS_PER_SEED} statements")
    parser.add_argument("--statement", type=int, help="run only the statement with this number")
    options = parser.parse_args()
    if reason := postgres_unavailable():
        sys.exit(reason)
    numbers = range(STATEMENTS_PER_SEED) if options.statement is None else [options.statement]
    counts = Counter(differences=0)
    try:
        with postgres() as oracle:
            for seed in range(options.seed, options.seed + options.seeds):
                for difference in differences(oracle, seed, counts, numbers):
                    counts["differences"] += 1
                    print(difference, flush=True)
    finally:
        for name, count in sorted(counts.items()):
            print(f"{count:7} {name}")
    sys.exit(1 if counts["differences"] else 0)


if __name__ == "__main__":
    main()
