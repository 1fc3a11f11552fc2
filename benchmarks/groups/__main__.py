"""The figures of FP00, SC09 and PE02, measured on the plug-ins' cores in virtual time."""

import argparse
from importlib import import_module
from pathlib import Path

PARTS = ("sites", "delays", "termination", "purging", "load")


def main() -> None:
    """Run the benchmark."""
    parser = argparse.ArgumentParser(prog="python -m benchmarks.groups", description=__doc__)
    parser.add_argument("--quick", action="store_true", help="skip the runs under load")
    parser.add_argument("--only", nargs="+", choices=PARTS, help="run only these parts")
    parser.add_argument("--out", type=Path, default=Path("build/bench-groups"), help="the folder for plots")
    parsed = parser.parse_args()
    parsed.out.mkdir(parents=True, exist_ok=True)
    missed = []
    for part in parsed.only or (PARTS[:-1] if parsed.quick else PARTS):
        if not import_module(f"benchmarks.groups.{part}").run(parsed.out):
            missed.append(part)
        print(flush=True)
    print(f"parts with a missed target: {', '.join(missed) or 'none'}; plots: {parsed.out}")


if __name__ == "__main__":
    main()
