"""Measure a shuffled mix of dashboard statements on a follower, against DuckDB and the source."""

from benchmarks.dashboards.command import main
from benchmarks.dashboards.load import workload

CLIENTS = {"quiet": (1, 64), "written": (1, 8, 64, 256), "shuffled": (64,)}

if __name__ == "__main__":
    main("dashboards", __doc__, CLIENTS, workload)
