"""Compare refreshes with scans: python -m tests.engine.scan.programs.reuse --seeds 16 --executions 100000"""

import argparse
import math
import sys
import time
import traceback
from collections import Counter

from tests.engine.scan.programs.reuse.history import History, weight_of


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seeds", type=int, default=8, help="the number of seeds")
    parser.add_argument("--first-seed", type=int, default=0)
    parser.add_argument("--executions", type=int, default=8_000, help="the total over all seeds")
    parser.add_argument("--viewers", type=int, default=3, help="the mean executions of each statement")
    args = parser.parse_args()
    counts, n_failed = Counter(), 0
    seeds = range(args.first_seed, args.first_seed + args.seeds)
    total_weight = sum(map(weight_of, seeds))
    for seed in seeds:
        n_executions = math.ceil(args.executions * weight_of(seed) / total_weight)
        try:
            with History(seed, counts, args.viewers) as history:
                history.run(n_executions)
        except Exception:  # noqa: BLE001
            n_failed += 1
            traceback.print_exc(limit=-3)
            print(
                f"repeat: --first-seed {seed} --seeds 1 --executions {n_executions} --viewers {args.viewers}"
            )
        print(
            f"seed {seed}: {counts['executions']:,} executions in {time.process_time():.0f} CPU s so far",
            flush=True,
        )
    for label in sorted(each for each in counts if not each.endswith(", reusing")):
        n_reusing = counts.get(f"{label}, reusing")
        print(f"{counts[label]:>9,} {label}" + ("" if n_reusing is None else f" ({n_reusing:,} reusing)"))
    print(f"{n_failed:>9,} seeds with a difference or an error")
    return int(n_failed > 0 or 2 * counts["executions, reusing"] <= counts["executions"])


if __name__ == "__main__":
    sys.exit(main())
