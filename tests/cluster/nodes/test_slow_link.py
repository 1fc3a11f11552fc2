"""A client behind one link of 10 Mbit/s moves 30 MB to and from three replicas, with default settings.

Run with ``-s`` to see the bytes sent, compared with a fast link.
"""

import base64
import random
import subprocess
import time
from contextlib import ExitStack, closing

import pytest

import crescando
from crescando.common.children import python_command
from crescando.transport.sockets import SocketTransport
from tests.cluster.nodes.clusters import PATIENCE_S, until, write_cluster
from tests.cluster.nodes.slow_link import SlowLink
from tests.scale import full_only

pytestmark = [pytest.mark.slow, full_only]

N_ROWS = 30_000
BYTES_PER_S = 10_000_000 / 8


def rows():
    """Return rows of 1,000 bytes that hardly compress."""
    rng = random.Random(1)
    codes = [base64.b64encode(rng.randbytes(750)).decode() for _ in range(N_ROWS)]
    return {"id": list(range(N_ROWS)), "code": codes}


@pytest.fixture(scope="module")
def connect(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    file, log = write_cluster(folder, routers=1, storages=3, supers=1), folder / "log"
    with ExitStack() as stack:
        output = stack.enter_context(log.open("a"))
        for entry in file.entries:
            command = python_command("crescando", "up", "--node", entry.node, "--found")
            node = stack.enter_context(subprocess.Popen(command, cwd=folder, stdout=output, stderr=output))
            stack.callback(node.kill)
        until(lambda: log.read_text().count("takes part") >= len(file.entries), log.read_text)
        url = f"crescando://127.0.0.1:{file.entries[0].port}"
        yield lambda: crescando.connect(url, tls=folder / "certs", client="admin", connect_s=PATIENCE_S)


@pytest.fixture
def link(monkeypatch):
    """Route every connection of this process across one link."""
    original = SocketTransport.open_connection
    with closing(SlowLink()) as link:

        async def open_connection(self, protocol, address):
            await original(self, protocol, link.address_for(address))

        monkeypatch.setattr(SocketTransport, "open_connection", open_connection)
        yield link


def load(store, folder):
    with store.begin_load("labels", job="job") as job, store.stage(job.ticket, 0, attempt=0) as part:
        part.write(rows())
        return job.commit([part.finish()]).inserted


def insert(store, folder):
    store.table("labels").insert(rows()).result()
    return store.table("labels").count()


def read(store, folder):
    return len(store.sql("SELECT * FROM labels").rows())


def extract(store, folder):
    with store.pin("labels") as pinned:
        parts = pinned.parts("labels", n=2)
        return sum(len(page) for part in parts for page in store.read_pinned(pinned.ticket, part))


def backup(store, folder):
    crescando.backup(store, folder)
    with crescando.open() as restored:
        crescando.restore(restored, folder)
        return restored.table("labels").count()


def feed(store, folder):
    n_rows = 0
    with store.table("labels").subscribe() as batches:
        while n_rows < N_ROWS:
            n_rows += len(next(batches).upserts)
    return n_rows


@pytest.mark.parametrize("transfer", [read, load, insert, extract, backup, feed])
def test_transfer_completes_and_is_sent_once(connect, link, tmp_path, transfer):
    n_bytes = {}
    for speed, bytes_per_s in (("fast", None), ("slow", BYTES_PER_S)):
        with connect() as store:
            store.sql("DROP TABLE IF EXISTS labels")
            store.sql("CREATE TABLE labels (id BIGINT PRIMARY KEY, code TEXT)")
            if transfer not in (load, insert):
                load(store, None)
            link.bytes_per_s, n_before, start_s = bytes_per_s, link.n_bytes, time.monotonic()
            assert transfer(store, tmp_path / speed) == N_ROWS
            link.bytes_per_s, elapsed_s = None, time.monotonic() - start_s
        # Counted after the session has closed, to include duplicates that were still queued.
        n_bytes[speed] = link.n_bytes - n_before
    ratio = n_bytes["slow"] / n_bytes["fast"]
    print(f"\n{transfer.__name__}: {n_bytes['slow'] / 1e6:.1f} MB in {elapsed_s:.0f} s; ratio {ratio:.3f}")
    assert n_bytes["fast"] > 750 * N_ROWS
    assert ratio <= 1.2
