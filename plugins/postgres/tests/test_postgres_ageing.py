"""A short run of the soak that checks for growth."""

from contextlib import closing

import pytest
from postgres_ageing import age

from benchmarks.launched import Cluster

LEAK = """
from crescando_postgres.session.planner import Planner
created, leaked = Planner.__init__, []
Planner.__init__ = lambda *x: leaked.append(b"x" * (6 << 20)) or created(*x)
"""
"""Makes each connection leave 6 MiB behind."""

SHORT_GROWTH_MAX = 0.2
"""The caches are still filling in so short a run."""


@pytest.mark.slow
def test_only_a_server_with_a_planted_leak_grows():
    with closing(Cluster(3, 3, is_durable=True, reuses=True)) as cluster:
        for prelude, expected in ("", []), (LEAK, ["server"]):
            growth = age(cluster, 1_600, n_rounds=8, prelude=prelude)
            assert [x for x, share in growth.items() if x != "probe" and share > SHORT_GROWTH_MAX] == expected
