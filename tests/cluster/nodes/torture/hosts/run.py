"""One run: found a cluster, inject faults while clients work, and check the history."""

import random
import time
from collections import Counter
from contextlib import ExitStack
from subprocess import TimeoutExpired

from tests.cluster.nodes.torture.hosts.bad_hosts import BadHost
from tests.cluster.nodes.torture.hosts.faults import ON_ONE_HOST
from tests.cluster.nodes.torture.hosts.fleet import Fleet, TortureError
from tests.cluster.nodes.torture.hosts.verdict import violations


def shuffled(kinds, seed, minutes):
    """Yield every kind once in each round, until the time is over."""
    rng, end_s = random.Random(seed), time.monotonic() + 60 * minutes
    while True:
        for kind in rng.sample(kinds, len(kinds)):
            yield kind
            if time.monotonic() > end_s:
                return


def run(folder, seed, kinds, cable=None):
    """Inject the faults in an empty folder, and return a summary with the violations."""
    began_s, recoveries, found, final = time.monotonic(), {}, [], None

    def log(line):
        line = f"[{time.monotonic() - began_s:7.1f}] {line}"
        print(line, flush=True)
        # The logs of the nodes have no times of their own.
        for host in fleet.hosts:
            with (host.folder / "log").open("a") as output:
                print(line, file=output)

    with ExitStack() as stack:
        fleet = Fleet(folder, stack, cable)
        try:
            fleet.found(seed)
            for number, kind in enumerate(kinds, start=1):
                log(f"{number}. {kind}; the leader is on {fleet.leader}")
                healthy_s = _episode(fleet, kind, random.Random(f"{seed}/{number}"), lambda x: log(f"  {x}"))
                recoveries.setdefault(kind, []).append(round(healthy_s, 1))
        except (TortureError, TimeoutExpired) as error:
            log("the run has failed")
            found.append(str(error))
        try:
            fleet.stop_clients()
            fleet.operate("verify")
            final = fleet.final_state()
        except (TortureError, TimeoutExpired) as error:
            found.append(str(error))
    found += violations(fleet.events, final)
    found += [f"{path} has a traceback" for path in folder.glob("*/log") if b"Traceback" in path.read_bytes()]
    return {
        "seed": seed,
        "succeeded": Counter(each["kind"] for each in fleet.events if "error" not in each),
        "failed": _errors(fleet.events),
        "recovery_s": recoveries,
        "violations": found,
    }


def _episode(fleet, kind, rng, log):
    """Return the time from the end of the fault until the cluster is healthy."""
    n_before, fault = len(fleet.events), BadHost(fleet, rng, log)
    spared = fault.spared() if kind in ON_ONE_HOST else set()
    getattr(fault, kind)()
    ended_s = time.monotonic()
    fleet.await_health()
    healthy_s = time.monotonic() - ended_s
    fleet.await_service()
    host = rng.choice(fleet.hosts)
    try:
        host.run("crescando", "doctor")
    except TortureError as error:
        # A node can learn of its expulsion late.
        log("unhealthy again: " + "; ".join(x for x in str(error).splitlines() if x.startswith("fault")))
        fleet.await_health()
        healthy_s = time.monotonic() - ended_s
        host.run("crescando", "doctor")
    if expelled := spared - fleet.processes.keys():
        raise TortureError(f"processes of healthy hosts were expelled: {sorted(expelled)}")
    events = fleet.events[n_before:]
    slowest_s = max(each["end_s"] - each["start_s"] for each in events)
    log(
        f"healthy after {healthy_s:.1f} s; the slowest of {len(events)} operations took {slowest_s:.1f} s; "
        f"failed: {_errors(events) or 'none'}"
    )
    return healthy_s


def _errors(events):
    return dict(Counter(f"{x['kind']} {x['error'].partition('(')[0]}" for x in events if "error" in x))
