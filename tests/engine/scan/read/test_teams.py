"""Grouped reads that share one pipeline."""

import asyncio

import numpy as np

import crescando


def test_a_distinct_count_can_have_a_constant_in_its_argument():
    query = "SELECT g, count(DISTINCT k / 2) FROM t WHERE x >= ? GROUP BY g ORDER BY g"

    async def together(store):
        return await asyncio.gather(*[store.sql_nowait(query, [n]) for n in range(8)])

    with crescando.open(timeout_s=10) as store:
        ids = np.arange(100_000)
        rows = {"id": ids, "g": ids % 3, "k": ids % 10, "x": ids % 97}
        store.create_table("t", like=rows, primary_key="id").insert(rows)
        for _ in range(6):  # The batches of a new shape grow gradually.
            assert [each.rows() for each in asyncio.run(together(store))] == [[(0, 5), (1, 5), (2, 5)]] * 8
