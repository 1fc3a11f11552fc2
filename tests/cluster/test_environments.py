"""An embedded store in a notebook, on a platform other than Unix, and without optional packages."""

import asyncio
import subprocess
import sys
import time

import pytest

import crescando


def test_blocking_calls_work_inside_a_running_event_loop():
    async def cell():
        with crescando.open() as store:
            table = store.create_table("t", like={"id": [1]}, primary_key="id")
            table.insert({"id": 1}).stable()
            with store.write_batch() as block:
                block.table("t").insert({"id": 2})
            block.handle.result()
            assert not store.cluster.status().changes
            return table.select(order_by="id").rows()

    assert asyncio.run(cell()) == [(1,), (2,)]


def test_write_is_sent_although_the_event_loop_never_yields():
    async def cell():
        with crescando.open() as store:
            table = store.create_table("t", like={"id": [1]}, primary_key="id")
            for key in range(3):
                handle = table.insert({"id": key})
                deadline = time.monotonic() + 30
                while not handle.done() and time.monotonic() < deadline:
                    time.sleep(0.005)
                assert handle.done()

    asyncio.run(cell())


PORTABLE = """
import os, sys
for name in "resource fcntl pwd grp termios uvloop pandas polars numba".split():
    sys.modules[name] = None
for name in "fork register_at_fork geteuid".split():
    vars(os).pop(name, None)
import crescando
assert not {"pyarrow", "cryptography"} & set(sys.modules)
with crescando.open() as store:
    table = store.create_table("t", like={"id": [1]}, primary_key="id")
    table.insert({"id": [1, 2, 3]}).result()
    print(table.count("id > 1"))
"""


@pytest.mark.slow
def test_embedded_store_needs_no_unix_or_optional_module():
    done = subprocess.run([sys.executable, "-c", PORTABLE], capture_output=True, text=True, timeout=120)
    assert done.stdout == "2\n", done.stderr
