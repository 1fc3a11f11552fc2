"""A query whose extract fails at the deadline reports a timeout."""

import time
from types import SimpleNamespace

import pytest

import crescando
from crescando.client.futures import waiting
from crescando.errors import DeadlineError, SnapshotExpiredError
from crescando.query.execute.analytic import query


@pytest.mark.parametrize(("delay_s", "error"), [(0, SnapshotExpiredError), (3_600, DeadlineError)])
def test_an_unanswered_extract_is_a_timeout_only_at_the_deadline(monkeypatch, delay_s, error):
    def unanswered(*_):
        clock.monotonic = lambda: time.monotonic() + delay_s
        raise SnapshotExpiredError("storage/s1#1 is not responding")

    monkeypatch.setattr(waiting, "time", clock := SimpleNamespace(monotonic=time.monotonic))
    monkeypatch.setattr(query, "ExtractFetch", unanswered)
    with crescando.open(timeout_s=600) as store:
        store.sql("CREATE TABLE t (k INTEGER PRIMARY KEY)")
        with pytest.raises(error):
            store.sql("SELECT rank() OVER (ORDER BY k) FROM t")
