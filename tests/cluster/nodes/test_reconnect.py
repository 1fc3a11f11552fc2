"""Sessions survive an expulsion and a restart of the cluster, and every `applied` matches the rows."""

import contextlib
import itertools
import json
import os
import signal
import subprocess
import sys
import threading
import time

import pytest

import crescando
from crescando.certificates import Authority
from crescando.composition.backend import reconnecting
from crescando.errors import (
    LoadGoneError,
    NoQuorumError,
    OperationError,
    ReadCancelledError,
    RefusedError,
    SnapshotExpiredError,
    UnknownTableError,
)
from crescando.roles.supervisor.core import SuperTiming
from crescando.spec import ClusterSpec
from tests.cluster.nodes.clusters import PATIENCE_S, free_ports, until
from tests.composition.durability.sample import stage
from tests.composition.durability.torture import ROOT, Site
from tests.scale import full_only

SUSPICION_S = 1.0


def create(store, name):
    """Create a table without a key, in which a repeated write shows."""
    return store.create_table(name, like={"n": [1], "v": [1]}, partition_key="n")


def applied(handle):
    until(handle.done, "the write has an outcome")
    try:
        handle.result()
    except OperationError as error:
        return error.applied
    return "yes"


def check(outcomes, rows):
    allowed = {"yes": (1,), "no": (0,), "unknown": (0, 1)}
    assert [(n, each) for n, each in enumerate(outcomes) if rows.count(n) not in allowed[each]] == []


def await_disconnection(session):
    until(lambda: session._dispatcher.backend.core.multicast.lead is None, "the session has lost the leader")


def write_until_stopped(store):
    """Run in the child: keep writes in flight until stdin closes, then print their outcomes."""
    table, handles = create(store, "paused"), []
    count = table.prepare_select("n")
    waiter = threading.Thread(target=sys.stdin.read)
    waiter.start()
    for n in itertools.count():
        handles.append(table.insert([(n, 0)]))
        if n >= 16:
            with contextlib.suppress(OperationError):
                handles[n - 16].result()
        if n == 32:
            print(store.cluster.default.core.me, flush=True)
        if not waiter.is_alive():
            break
    handles.append(table.insert([(n + 1, 0)]))
    outcomes = list(map(applied, handles))
    print(json.dumps([outcomes, count().result().column("n"), [each.position for each in handles]]))


@contextlib.contextmanager
def paused_writer(*arguments):
    """Stop a writing process for the block, then check that all its writes took effect once, in order."""
    command = [sys.executable, "-m", __name__, *arguments]
    environment = os.environ | {"CRESCANDO_KERNELS": "numpy"}
    pipes = {"stdin": subprocess.PIPE, "stdout": subprocess.PIPE}
    with subprocess.Popen(command, cwd=ROOT, env=environment, text=True, **pipes) as child:
        try:
            client = child.stdout.readline().strip()
            child.send_signal(signal.SIGSTOP)
            yield client
            child.send_signal(signal.SIGCONT)
            outcomes, rows, positions = json.loads(child.communicate(timeout=PATIENCE_S)[0])
        finally:
            child.kill()
    assert set(outcomes) == {"yes"}
    check(outcomes, rows)
    known = [each for each in positions if each is not None]
    assert known == sorted(known)


@full_only
def test_a_paused_client_is_expelled_and_continues(tmp_path):
    site = Site(tmp_path, replication=1, routers=1, storages=1, supers=1)
    path = site.file.path
    path.write_text(path.read_text().replace("suspicion_s = 20.0", f"suspicion_s = {2 * SUSPICION_S}"))
    url = f"crescando://{site.file.entries[0].address}"
    with site.up(), site.connect() as store, paused_writer(url, tmp_path / "certs") as client:
        assert client.startswith("client/")
        until(lambda: client not in map(str, store.cluster.config().members()), "the client is expelled")


def test_a_paused_embedded_store_continues():
    with paused_writer():
        time.sleep(2 * SUSPICION_S)  # The pause itself.


@full_only
def test_sessions_continue_after_the_cluster_is_killed_and_recovers(tmp_path, monkeypatch):
    site = Site(tmp_path, replication=1, routers=1, storages=1, supers=1)
    with contextlib.ExitStack() as stack:
        with site.up():
            store = stack.enter_context(site.connect())
            table = create(store, "events")
            select = table.prepare_select("n")
            impatient = store.session("impatient")
            same = impatient.table("events")
            load, pinned = store.begin_load("events", job="open"), store.pin("events")
            receipt = stage(store, load, 0, [(-1, 0)])
            handles = [table.insert([(0, 0)])]
            handles[0].result()
            handles += [table.insert([(n, 0)]) for n in range(1, 200)]

            # The join of this session is never acknowledged, so a retransmission would be accepted.
            os.kill(site.running.nodes["u1"], signal.SIGSTOP)
            young = store.session("young")
            handles.append(young.table("events").insert([(200, 0)]))
            until(lambda: table.count("n = 200"), "the young session's write is executed")
            table.insert([(-2, 0)]).result()

            os.kill(site.running.nodes["s1"], signal.SIGSTOP)
            handles.append(table.insert([(201, 0)]))
            store.tables()
        await_disconnection(store)
        await_disconnection(impatient)
        with monkeypatch.context() as patch:
            patch.setattr(reconnecting, "HOLD_S_MIN", 0.1)
            patch.setattr(impatient._dispatcher.backend, "timeout_s", 0.1)
            handles.append(same.insert([(202, 0)]))
            with pytest.raises(NoQuorumError, match="could not reach the cluster"):
                handles[-1].result()
        handles.append(table.insert([(203, 0)]))
        cancelled, held = select(), select()
        cancelled.cancel()
        with pytest.raises(ReadCancelledError):
            cancelled.result()

        with site.up():
            assert 203 in held.result().column("n")
            assert young.table("events").count("n = 200") == same.count("n = 200") == 1
            outcomes = list(map(applied, handles))
            assert "unknown" in outcomes[200:202]
            assert outcomes[202:] == ["no", "yes"]
            check(outcomes, select().result().column("n"))
            with pytest.raises(LoadGoneError, match="restarted"):
                load.commit([receipt])
            with pytest.raises(SnapshotExpiredError):
                list(store.read_pinned(pinned.ticket, pinned.parts("events")[0]))
            again = store.begin_load("events", job="open")
            again.commit([stage(store, again, 0, [(-1, 0)])])
            for isolation in ("sequential", "snapshot", "basic"):
                assert table.count("n = -1", isolation=isolation) == 1
            stack.close()


def test_handles_never_reach_another_table_that_reuses_an_id(tmp_path):
    certs, address = tmp_path / "certs", f"127.0.0.1:{free_ports(1)[0]}"
    Authority.create(certs, cluster="served")
    with contextlib.ExitStack() as stack:
        with crescando.open() as server:
            url = server.serve(address, tls=certs)
            store = stack.enter_context(
                crescando.connect(url, tls=certs, connect_s=PATIENCE_S, timeout_s=PATIENCE_S)
            )
            kept, mine = create(store, "kept"), create(store, "mine")
            old_id, update = mine.schema.id, mine.prepare_update(None, "v = ?")
            bound = update.bind((7,))
            load = store.begin_load("mine", job="open")
            receipt = stage(store, load, 0, [(5, 5)])
            assert mine.select().rows() == []
        await_disconnection(store)
        held = [mine.insert([(2, 2)]), mine.delete(None), mine.prepare_select()(), *update.many([(3,)] * 40)]
        held.append(store.submit_write_batch([kept.prepare_delete(None).bind(), bound]))
        begun = store.begin_load_nowait("mine", job="held")

        with crescando.open() as server:
            create(server, "kept")
            other = create(server, "other")
            other.insert([(1, 1)]).result()
            assert other.schema.id == old_id
            server.serve(address, tls=certs)
            assert store.tables() == ("kept", "other")
            for handle in (*held, *store.submit_many([bound])):
                with pytest.raises(UnknownTableError):
                    handle.result()
            with pytest.raises(RefusedError, match="dropped or recreated"):
                begun.result()
            with pytest.raises(LoadGoneError):
                load.commit([receipt])

            create(server, "mine").insert([(4, 4)]).result()

            def updates():
                with contextlib.suppress(UnknownTableError):
                    return update((6,)).result().affected

            until(updates, "the prepared statement finds the new table")
            assert store.submit_many([bound])[0].result().affected == 1
            assert mine.select().rows() == [(4, 7)]
            assert store.table("other").select().rows() == [(1, 1)]
        await_disconnection(store)
        unsent = mine.insert([(8, 8)])
        with pytest.raises(RefusedError, match="not sent"):
            store.close(0.1)
        assert applied(unsent) == "no"


if __name__ == "__main__":
    if sys.argv[1:]:
        opened = crescando.connect(sys.argv[1], tls=sys.argv[2], connect_s=PATIENCE_S, timeout_s=PATIENCE_S)
    else:
        opened = crescando.open(
            spec=ClusterSpec(super_=SuperTiming(suspicion_s=SUSPICION_S)), timeout_s=PATIENCE_S
        )
    with opened:
        write_until_stopped(opened)
