"""An event loop leaves the merging and sorting of a large result to a worker."""

import asyncio
import threading

import pytest

import crescando
from crescando.client.execution import clauses
from crescando.errors import ReadFailedError
from crescando.query.execute import query_handle


def test_only_a_large_result_is_sorted_in_a_worker(monkeypatch):
    threads, order = [], clauses._rows_of

    def recorded(*arguments):
        threads.append(threading.current_thread())
        return order(*arguments)

    async def first(query):
        return (await store.sql_nowait(query)).rows()[0]

    monkeypatch.setattr(query_handle, "INLINE_ROWS_MAX", 500)
    monkeypatch.setattr(clauses, "_rows_of", recorded)
    with crescando.open() as store:
        store.sql("CREATE TABLE t AS SELECT n FROM generate_series(1, 1000) g (n)")
        for n, grouping in ((400, ""), (400, "GROUP BY n"), (900, ""), (900, "GROUP BY n")):
            assert asyncio.run(first(f"SELECT n FROM t WHERE n <= {n} {grouping} ORDER BY n DESC")) == (n,)
        with pytest.raises(ReadFailedError, match="by zero"):
            asyncio.run(first("SELECT 1 / (count(*) - 1) FROM t GROUP BY n"))
    assert [each is threading.current_thread() for each in threads] == [True, True, False, False]
