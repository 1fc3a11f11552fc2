"""Serializable transfers against PostgreSQL, transactions on a busy table, and the cost of change feeds.

All files are in the temporary directory; set TMPDIR to measure another disk.
"""

import argparse

from benchmarks.kernels import wait_for_kernels
from benchmarks.transactions import busy, feeds, transfers
from benchmarks.transactions.bank import QUICK, Size

PARTS = {
    "embedded": lambda size: transfers.compare(size, over_tls=False),
    "tls": lambda size: transfers.compare(size, over_tls=True),
    "busy": busy.compare,
    "subscriptions": feeds.subscriptions,
    "memory": feeds.stopped_reader,
}


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.transactions", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="use few accounts, clients and subscriptions")
    parser.add_argument("--only", nargs="+", choices=PARTS, default=PARTS, help="run only these parts")
    parsed = parser.parse_args()
    wait_for_kernels()
    for part in parsed.only:
        PARTS[part](QUICK if parsed.quick else Size())


if __name__ == "__main__":
    main()
