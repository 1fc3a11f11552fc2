"""Run deterministic simulations.

"soak" runs many seeds, "replay" prints the run of one, and "shrink" finds the fewest faults under which it
fails.
"""

import argparse
import logging
import sys
from collections.abc import Sequence
from functools import partial

from crescando.testing.harness.faults import Fault
from crescando.testing.harness.scenario import Scenario
from crescando.testing.harness.shrink import shrink
from crescando.testing.harness.transcript import describe_fault, describe_trace, describe_verdict
from crescando.testing.ordering.groups import GroupsScenario
from crescando.testing.ordering.run import check_world, draw_order_faults, run_order
from crescando.testing.ordering.world import OrderWorld
from crescando.testing.runs import WORLDS
from crescando.testing.soak import shortfalls, soak, summary
from crescando.types import ProcessId


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a command and return its exit status, which is 1 if a seed fails."""
    parser = argparse.ArgumentParser(prog="python -m crescando.testing", description=__doc__)
    commands = parser.add_subparsers(dest="command", required=True)
    common = argparse.ArgumentParser(add_help=False)
    common.add_argument("--world", choices=sorted(WORLDS), default="ecast")
    add = partial(commands.add_parser, parents=[common])
    soak_parser = add("soak", help="run many seeds in several processes")
    soak_parser.add_argument("--seeds", type=_at_least_one, default=1000)
    soak_parser.add_argument("--first", type=int, default=0)
    soak_parser.add_argument("--workers", type=_at_least_one, default=2)
    replay_parser = add("replay", help="run one seed and print schedule, counters and violations")
    replay_parser.add_argument("seed", type=int)
    replay_parser.add_argument("--trace", action="store_true", help="print what was learned and delivered")
    replay_parser.add_argument("--messages", action="store_true", help="print every message; ecast only")
    shrink_parser = add("shrink", help="find the fewest faults under which a seed fails")
    shrink_parser.add_argument("seed", type=int)
    args = parser.parse_args(arguments)
    if args.command == "soak":
        return _soak(args.world, range(args.first, args.first + args.seeds), args.workers)
    if args.command == "shrink":
        return _shrink(args.world, args.seed)
    if args.trace or args.messages:
        if args.world != "ecast":
            parser.error("--trace and --messages require --world ecast")
        return _replay_in_full(args.seed, messages=args.messages)
    verdict = WORLDS[args.world].attempt(args.seed)
    print(describe_verdict(verdict))
    return int(not verdict.is_correct)


def _soak(world: str, seeds: range, workers: int) -> int:
    tally = soak(world, seeds, workers=workers)
    print(summary(world, tally))
    return int(bool(tally.violations or shortfalls(world, tally)))


def _shrink(world: str, seed: int) -> int:
    attempt = WORLDS[world].attempt
    verdict = attempt(seed)
    if verdict.is_correct:
        print(f"seed {seed} does not fail")
        return 0
    minimal = shrink(lambda faults: attempt(seed, faults=faults), verdict.faults)
    print(f"{len(verdict.faults)} faults, reduced to {len(minimal.faults)}:")
    print(describe_verdict(minimal))
    return 1


def _at_least_one(text: str) -> int:
    number = int(text)
    if number < 1:
        raise argparse.ArgumentTypeError(f"must be at least 1, not {number}")
    return number


class _VerboseWorld(OrderWorld):
    """Prints messages and faults as they occur. It schedules no events, so the run is unchanged."""

    def __init__(self, seed: int, *, scenario: Scenario) -> None:
        super().__init__(seed, scenario=scenario)
        self.network.on_send = self._print_message

    def _print_message(self, sender: ProcessId, receiver: ProcessId, message: object) -> None:
        self.situations.on_send(sender, receiver, message)
        print(f"{self.time.now_s():9.5f}  {sender} -> {receiver}  {str(message)[:160]}")

    def inject(self, fault: Fault) -> None:
        print(f"---- {describe_fault(fault)}")
        super().inject(fault)


def _replay_in_full(seed: int, *, messages: bool) -> int:
    kind = _VerboseWorld if messages else OrderWorld
    world, faults = kind(seed, scenario=GroupsScenario()), draw_order_faults(seed)
    try:
        run_order(world, faults)
    finally:
        # Print the trace even if the run raised.
        print("\n".join(describe_trace(world.trace)))
    verdict = check_world(world, faults)
    print(describe_verdict(verdict))
    return int(not verdict.is_correct)


if __name__ == "__main__":
    # Injected faults make the simulated processes log warnings.
    logging.disable(logging.WARNING)
    sys.exit(main())
