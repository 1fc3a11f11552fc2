"""The sizes of a run."""

from dataclasses import dataclass


@dataclass(frozen=True)
class Plan:
    """The defaults take about 40 minutes on two cores, and 20 GB of memory."""

    nodes: tuple[int, ...] = (1, 2, 4, 8, 16)
    """Powers of two, since a new node halves one range."""
    rows_per_node: int = 50_000
    coverages: tuple[float, ...] = (0, 0.125, 0.25, 0.5, 1)
    trial_s: float = 1.5

    trace_rows: int = 6_000_000
    trace_nodes: int = 6
    pause_s: float = 4.0
    slow_s: float = 15.0

    use_case_rows: int = 6_000_000
    """About the 2 GB that the paper gives each node."""
    baseline_rows: int = 1_000_000
    """crescando also runs the usual load on this table, to show how its cost grows."""
    clients: tuple[int, ...] = (1, 16, 256, 1_024)
    unindexed_shares: tuple[float, ...] = (0, 0.01, 0.05, 0.25, 1)
    usual_clients: int = 256
    usual_share: float = 0.25
    run_s: float = 8.0


QUICK = Plan(
    nodes=(1, 2),
    rows_per_node=1_000,
    coverages=(0, 1),
    trial_s=0.05,
    trace_rows=2_000,
    trace_nodes=4,
    pause_s=1.0,
    slow_s=1.0,
    use_case_rows=2_000,
    baseline_rows=1_000,
    clients=(1, 8),
    unindexed_shares=(0.25, 1),
    usual_clients=8,
    run_s=0.2,
)
