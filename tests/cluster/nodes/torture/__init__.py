"""Clusters of real processes, tortured: ``python -m tests.cluster.nodes.torture`` (``make torture``)."""
