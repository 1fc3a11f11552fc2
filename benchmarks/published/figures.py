"""One function for each benchmark, which selects the published figures from its JSON output.

An integer is a count, and is published exactly.
"""

import re
from statistics import median
from typing import Any

Figures = dict[str, Any]
"""Numbers, or further `Figures`."""


def _name(label: str) -> str:
    return "_".join(re.findall(r"[a-z0-9]+", label.lower()))


def _numbers(cells: list[str]) -> list[float]:
    return [float(each.replace(",", "")) for cell in cells for each in cell.split("–")]


def _by_row(rows: list[list[str]], columns: str) -> Figures:
    return {_name(label): dict(zip(columns.split(), _numbers(cells), strict=True)) for label, *cells in rows}


def use_case(output: Any) -> Figures:
    """By system, clients and the percentage of statements that no index serves."""
    baseline, *runs = output["results"]
    ours = {(x["clients"], x["unindexed_share"]): x["rate"] for x in runs if x["system"] == "crescando"}
    found: Figures = {"baseline_cpu_ms": 1e3 * baseline["cpu_s"]}
    for run in runs:
        clients, share = run["clients"], run["unindexed_share"]
        found[f"{_name(run['system'])}.{clients}.{round(100 * share)}"] = {
            "rate": run["rate"],
            "p99_s": run["p99_s"],
            "cpu_ms": 1e3 * run["cpu_s"],
            "ratio": ours[clients, share] / run["rate"],
        }
    return found


def scalability(output: Any) -> Figures:
    """By kind, nodes and replicas, under hash partitioning."""
    return {
        f"{x['kind']}.{x['nodes']}.{x['replicas']}": {"projected": x["projected"], "measured": x["measured"]}
        for x in output["results"]
        if x["partitioning"] == "hash"
    }


def trace(output: Any) -> Figures:
    """The worst figures of each kind of event."""
    kinds = {
        "move": ("grow", "shrink"),
        "crash": ("crash",),
        "disks": ("lose",),
        "slow": ("slow",),
        "leader": ("kill the lead",),
    }
    found: Figures = {"operations": float(sum(map(sum, output["results"]["rates"].values())))}
    for kind, prefixes in kinds.items():
        events = [each for each in output["results"]["events"] if each["name"].startswith(prefixes)]
        writes, reads = zip(*(each["longest_s"].values() for each in events), strict=True)
        seconds = max(each["ended_s"] - each["began_s"] for each in events)
        found[kind] = {"seconds": seconds, "write_s": max(writes), "read_s": max(reads)}
    return found


def planning(output: Any) -> Figures:
    return {_name(label): figures for label, figures in output.items()}


def _mix(settings: Any) -> Figures:
    return {clients: run["ratio"] for clients, run in settings["written"].items()}


def flights(output: Any) -> Figures:
    return _mix(output["flights"]["shuffled"])


def joins(output: Any) -> Figures:
    return {name: _mix(output[f"{name} shuffled"]) for name in ("star", "tpch")}


def random_joins(output: Any) -> Figures:
    return _mix(output["random joins shuffled"])


def dashboards(output: Any) -> Figures:
    """By clients; also for the tenants."""
    found: Figures = {
        "idle_gb": output["check"]["idle_mb"] / 1e3,
        "source_rate": output["check"]["source"]["rate"],
    }
    for run in output["runs"]["written"]:
        figures = {key: run[key] for key in ("rate", "median_s", "p95_s", "lag_p99_s", "failed")}
        ratios = {peer: run["rate"] / run[peer] for peer in ("duckdb", "source") if peer in run}
        found[str(run["clients"])] = figures | ratios | {"peak_gb": run["peak_mb"] / 1e3}
    return found


def refresh(output: Any) -> Figures:
    """By millions of rows, and viewers."""
    return {
        f"{size['rows'] // 1_000_000}.{run['viewers']}": run["refresh"]["rate"] / run["duckdb"]
        for size in output["sizes"]
        for run in size["runs"]
    }


def apps(output: Any) -> Figures:
    alone = output["alone"]
    return {
        str(each["n_clients"]): each["follower_rate"] / each["source_rate"] for each in output["mixes"]
    } | {
        "wins": sum(each["follower_s"] < each["source_s"] for each in alone),
        "slowest_ms": 1e3 * max(each["follower_s"] for each in alone),
    }


def oltp(output: Any) -> Figures:
    """By script and clients."""
    return {
        f"{_name(script)}.{clients}": float(ratio) for script, clients, _, _, ratio, _ in output if clients
    }


def functions(output: Any) -> Figures:
    found: Figures = {"calls": len(output["few"])}
    for section in "few", "many":
        ratios = [each["ratio"] for each in output[section].values() if "ratio" in each]
        found[section] = {"compared": len(ratios), "ratio": 1 / median(ratios)}
    firsts = [each["cpu_ratio"] for each in output["many"].values() if "cpu_ratio" in each]
    found["postgresql"] = {"ratio": 1 / median(firsts), "slow": sum(each > 2 for each in firsts)}
    found["events"] = {_name(name): 1 / each["cpu_ratio"] for name, each in output["events"].items()}
    return found


def web(output: Any) -> Figures:
    """By server."""
    found = {}
    for server in "uvicorn", "gunicorn":
        rates, faults = output[f"rates {server}"], output[f"faults {server}"]
        found[server] = {system: rates[system] for system in ("crescando", "sqlite")}
        for fault in "reload", "kill_holder":
            errors = sum(faults[fault]["errors"].values())
            found[server][fault] = {"max_s": faults[fault]["max_s"], "errors": errors}
    return found


def orm(output: Any) -> Figures:
    """By operation and database."""
    return {_name(label): by_database for label, by_database in output["ms"].items()}


def clusters(output: Any) -> Figures:
    """By nodes and replicas."""
    found: Figures = {}
    for stage, figures in output["stages"].items():
        cpu_ms = figures["cpu_ms"]
        busiest_ms = max(ms for process, ms in cpu_ms.items() if re.fullmatch(r"s\d+", process))
        found[_name(stage)] = {"all_ms": sum(cpu_ms.values()), "busiest_ms": busiest_ms}
    return found | {"projection": found["1_1"]["busiest_ms"] / found["4_3"]["busiest_ms"]}


def spark(output: Any) -> Figures:
    return {
        "transfers": _by_row(output["transfers"], "load load_min load_max extract extract_min extract_max"),
        "reads": _by_row(output["reads"], "count filter groups key first"),
        "lookups": _by_row(output["lookups"], "ms"),
    }


def order(output: Any) -> Figures:
    """By system."""
    rows = [[label.split()[0], *cells] for label, *cells in output]
    return _by_row(rows, "latency_ms rate p99_ms batched failover_ms")


def unchanged(output: Any) -> Figures:
    return dict(output)
