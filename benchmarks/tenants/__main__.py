"""Measure the usage pages of a product with many tenants on a follower, against DuckDB and the source."""

from benchmarks.dashboards.command import main
from benchmarks.tenants.load import workload

CLIENTS = {"written": (1, 8, 64), "quiet": (64,)}

if __name__ == "__main__":
    main("tenants", __doc__, CLIENTS, lambda scale, _: workload(scale))
