"""Compares the generated statements of a range of seeds. SIGINT or SIGTERM ends the run with its counts."""

import argparse
import gc
import multiprocessing
import os
import signal
import sys
import time
from collections import Counter
from multiprocessing.connection import wait

from tests.query.composed.comparison import STATEMENTS_PER_SEED, Comparison, postgres
from tests.query.composed.statements import FORMS
from tests.sql.differential import postgres_unavailable

STOP_SIGNALS = signal.SIGINT, signal.SIGTERM


def work(pipe, stopping, seeds, options, cpu):
    """After each statement, send its seed, its differences and its counts."""
    for number in STOP_SIGNALS:
        signal.signal(number, signal.SIG_IGN)
    if cpu is not None:
        os.sched_setaffinity(0, {cpu})  # The store's threads pass the GIL on faster within one core.
    gc.set_threshold(100_000)
    numbers = range(STATEMENTS_PER_SEED) if options.statement is None else [options.statement]
    with postgres() as oracle:
        for seed in seeds:
            with Comparison(oracle, seed, storages=options.storages) as comparison:
                pipe.send((seed, list(comparison.create_views()), {}))
                for number in numbers:
                    if stopping.value:
                        return
                    difference = comparison.check(number, options.form)
                    pipe.send((seed, [difference] if difference else [], comparison.counts))
                    comparison.counts.clear()


def start_workers(stopping, seeds, options):
    """Return the worker processes by their pipes."""
    context, workers, count = multiprocessing.get_context("fork"), {}, options.jobs
    cpus = sorted(os.sched_getaffinity(0)) if hasattr(os, "sched_getaffinity") else []
    for n in range(count):
        receiving, sending = context.Pipe(duplex=False)
        cpu = cpus[n] if len(cpus) == count else None
        worker = context.Process(target=work, args=(sending, stopping, seeds[n::count], options, cpu))
        worker.start()
        sending.close()
        workers[receiving] = worker
    return workers


def collect(workers):
    """Print differences and progress until the workers have exited, and return the counts."""
    counts, latest_seeds, start_s = Counter(differences=0), {}, time.monotonic()
    while workers:
        for pipe in wait(workers):
            try:
                latest_seeds[pipe], differences, added = pipe.recv()
            except EOFError:
                worker = workers.pop(pipe)
                worker.join()
                if worker.exitcode:
                    counts["failed workers"] += 1
                    print(
                        f"a worker exited with {worker.exitcode}; its last seed was {latest_seeds.get(pipe)}"
                    )
                continue
            counts.update(added, differences=len(differences))
            for difference in differences:
                print(difference)
            if added and counts["statements"] % STATEMENTS_PER_SEED == 0:
                print(
                    f"{counts['statements']} statements, {counts['differences']} differences, "
                    f"{time.monotonic() - start_s:.0f} s, at seed {latest_seeds[pipe]}"
                )
    return counts


def main():
    parser = argparse.ArgumentParser(description=__doc__)
    parser.add_argument("--seed", type=int, default=0, help="the first seed")
    parser.add_argument("--seeds", type=int, default=1, help=f"each has {STATEMENTS_PER_SEED} statements")
    parser.add_argument("--statement", type=int, help="run only the statement with this number")
    parser.add_argument("--jobs", type=int, default=1, help="the number of worker processes")
    parser.add_argument("--form", choices=FORMS, help="generate only statements of this form")
    parser.add_argument("--storages", type=int, choices=[1, 3, 4], help="by default, the seed decides")
    options = parser.parse_args()
    if options.jobs < 1:
        parser.error("--jobs must be at least 1")
    if reason := postgres_unavailable():
        sys.exit(reason)
    seeds = range(options.seed, options.seed + options.seeds)
    stopping = multiprocessing.RawValue("b", False)

    def stop(*_):
        stopping.value = True

    for number in STOP_SIGNALS:
        signal.signal(number, stop)
    sys.stdout.reconfigure(line_buffering=True)
    counts = collect(start_workers(stopping, seeds, options))
    for name, count in sorted(counts.items()):
        print(f"{count:7} {name}")
    sys.exit(1 if counts["differences"] or counts["failed workers"] else 0)


if __name__ == "__main__":
    main()
