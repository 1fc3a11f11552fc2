from contextlib import ExitStack

import pytest

from benchmarks.application.__main__ import verify
from benchmarks.application.systems import measure, open_peer, open_store
from benchmarks.application.workloads import WORKLOADS, flights


def test_every_workload_equals_sqlite_and_a_wrong_answer_is_found():
    data = flights(20_000)
    with ExitStack() as stack:
        run, store = open_store("embedded", data, stack)
        results = {
            system: {name: measure(each, data, name, 0.1, 1) for name in WORKLOADS}
            for system, each in (("embedded", run), ("sqlite", open_peer("sqlite", data, stack)))
        }
        verify(results)

        store.table("flights").update(None, "flight = flight + 1").result()
        results["embedded"]["key-read"] = measure(run, data, "key-read", 0.1, 1)
    with pytest.raises(AssertionError, match="different answers in key-read"):
        verify(results)
