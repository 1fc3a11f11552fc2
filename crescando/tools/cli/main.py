"""The ``crescando`` entry point: it dispatches to the command modules and maps errors to exit statuses.

Each module's ``register`` adds its subcommands, which import their implementations lazily so that ``--help``
is fast. ``demo``, defined here, compares ad hoc queries with SQLite and then runs a failure drill.
"""

import argparse
import logging
import os
import sys
from collections.abc import Sequence
from contextlib import ExitStack, nullcontext, suppress
from dataclasses import replace

from crescando import __version__
from crescando.cluster.dashboard import PORT
from crescando.errors import CrescandoError
from crescando.tools.cli import (
    backups,
    certs,
    clusters,
    convert,
    dashboard,
    elastic,
    files,
    growth,
    hosts,
    plugins,
    restart,
    sql,
    starter,
    upgrade,
)
from crescando.tools.cli.output import printable

QUICK_ROWS, QUICK_OPERATIONS = 20_000, 3_000


def main(arguments: Sequence[str] | None = None) -> int:
    """Run a ``crescando`` command.

    Parameters
    ----------
    arguments : sequence of str or None
        Arguments after the program name; defaults to ``sys.argv[1:]``.

    Returns
    -------
    int
        Exit status: 0 on success, 1 if a check failed, 2 if the command could not run.
        ``docs/reference/cli.md`` lists the others.
    """
    args = _parser().parse_args(arguments)
    if arguments is None:  # A program that calls this function configures its own logging.
        _print_progress()
    try:
        status: int = args.run(args)
        sys.stdout.flush()
        return status
    except BrokenPipeError:
        # Discard buffered output, so that the flush at exit does not fail again.
        with suppress(OSError, ValueError):
            os.dup2(os.open(os.devnull, os.O_WRONLY), sys.stdout.fileno())
        return 141
    except (CrescandoError, OSError) as error:
        print(printable(f"crescando: {error}"), file=sys.stderr)
        return 2
    except KeyboardInterrupt:
        return 130


def _print_progress() -> None:
    """Show the progress of a long opening, backup or restore on standard error."""
    logger = logging.getLogger("crescando.progress")
    logger.setLevel(logging.INFO)
    logger.addHandler(logging.StreamHandler())
    logger.propagate = False


def _parser() -> argparse.ArgumentParser:
    parser = argparse.ArgumentParser(
        prog="crescando", description="A main-memory, scan-only, elastic and strongly consistent store."
    )
    parser.add_argument("--version", action="version", version=f"crescando {__version__}")
    commands = parser.add_subparsers(dest="command", required=True, title="commands", metavar="COMMAND")
    sql.register(commands)
    files.register(commands)
    demo = commands.add_parser(
        "demo",
        help="compare ad hoc queries on flight data with SQLite, then run a failure drill",
        description="Time ad hoc queries on a year of flights, in a default store and in SQLite. Then run a "
        "failure drill: kill the lead router and a storage process of an embedded cluster under load, and "
        "compare every result and replica with SQLite.",
    )
    demo.add_argument("--seed", type=int, default=1, help="random seed for the workload (default: 1)")
    demo.add_argument("--json", action="store_true", help="print the result as one JSON object")
    demo.add_argument(
        "--operations", type=_positive, default=None, help="operations in the drill (default: 8,000)"
    )
    demo.add_argument(
        "--quick",
        action="store_true",
        help=f"load only {QUICK_ROWS:,} flights, default to {QUICK_OPERATIONS:,} operations, "
        "and do not wait for the kernels to be compiled",
    )
    demo.add_argument(
        "--cluster",
        action="store_true",
        help="run only the drill, on the cluster that 'crescando up' started here; kills real processes",
    )
    demo.add_argument(
        "--dashboard",
        nargs="?",
        type=int,
        const=PORT,
        metavar="PORT",
        help=f"serve the dashboard during the drill and until Ctrl-C (port {PORT} if no value is given)",
    )
    demo.set_defaults(run=_demo)
    starter.register(commands)
    hosts.register(commands)
    certs.register(commands)
    clusters.register(commands)
    dashboard.register(commands)
    restart.register(commands)
    upgrade.register(commands)
    elastic.register(commands)
    growth.register(commands)
    backups.register(commands)
    convert.register(commands)
    plugins.register(commands)
    return parser


def _positive(text: str) -> int:
    value = int(text)
    if value < 1:
        raise argparse.ArgumentTypeError("must be at least 1")
    return value


def _demo(args: argparse.Namespace) -> int:
    from crescando.tools.demo.comparison import SECONDS, compare, compile_kernels
    from crescando.tools.demo.comparison_report import print_comparison, print_comparison_heading
    from crescando.tools.demo.progress import NoProgress, bars, long_wait, spinner
    from crescando.tools.demo.report import print_drill_heading, print_report
    from crescando.tools.demo.runner import DemoPlan, open_embedded, run
    from crescando.tools.demo.statements import TABLE

    standard = DemoPlan(seed=args.seed)
    quick: bool = args.quick
    plan = DemoPlan(
        seed=args.seed,
        operations=args.operations or (QUICK_OPERATIONS if quick else standard.operations),
        rows=QUICK_ROWS if quick else None,
    )
    comparison, seconds = None, SECONDS / 3 if quick else SECONDS
    if not quick and not args.cluster:
        with long_wait() as announce:
            compile_kernels(announce)
    if args.json and not args.cluster:
        comparison = compare(plan.seed, plan.rows, seconds, lambda _: None)
    elif not args.cluster:
        print_comparison_heading()
        with spinner() as announce:
            comparison = compare(plan.seed, plan.rows, seconds, announce)
        print_comparison(comparison)
    with ExitStack() as stack:
        store, kill = None, None
        if args.cluster:
            store, replication, kill = stack.enter_context(clusters.demo_cluster(TABLE))
            plan = replace(plan, replication=replication)
        if args.dashboard is not None:
            if args.cluster:
                url = stack.enter_context(dashboard.serving(None, args.dashboard))
            else:
                store = stack.enter_context(open_embedded())
                url = store.cluster.serve_dashboard(args.dashboard)
            print(f"dashboard: {url}", file=sys.stderr)
        if not args.json:
            print_drill_heading(is_embedded=not args.cluster)
        with nullcontext(NoProgress()) if args.json else bars() as progress:
            report = run(plan, progress, None if store is None else lambda **_: nullcontext(store), kill)
        if args.json:
            print(report.to_json(comparison), flush=True)
        else:
            print_report(report)
        if args.dashboard is not None:
            dashboard.wait_for_interrupt(url, sys.stderr)
    return 1 if report.failures() or (comparison and comparison.failures()) else 0
