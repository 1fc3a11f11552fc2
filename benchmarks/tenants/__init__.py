"""The usage pages of a product with many tenants, on the harness of `benchmarks.dashboards`."""
