"""A client of real nodes is served while its packets to the leader's host vanish."""

import socket
import threading
from contextlib import ExitStack, suppress

import pytest

from crescando.cluster.locator import Locator
from tests.cluster.nodes.clusters import until
from tests.cluster.nodes.test_roster import Folders
from tests.scale import full_only

pytestmark = [pytest.mark.slow, full_only]


class Proxy:
    """Forwards connections to a local port, and holds their bytes unless `is_open` is set."""

    def __init__(self, port, stack):
        self.port, self.stack, self.is_open = port, stack, threading.Event()
        self.listener = stack.enter_context(socket.create_server(("127.0.0.1", 0)))
        self.is_open.set()
        stack.callback(self.is_open.set)
        stack.callback(self.listener.shutdown, socket.SHUT_RDWR)
        threading.Thread(target=self.accept, daemon=True).start()

    def accept(self):
        with suppress(OSError):
            while True:
                near = self.stack.enter_context(self.listener.accept()[0])
                far = self.stack.enter_context(socket.create_connection(("127.0.0.1", self.port)))
                for ends in ((near, far), (far, near)):
                    threading.Thread(target=self.copy, args=ends, daemon=True).start()

    def copy(self, source, target):
        with suppress(OSError):
            while data := source.recv(1 << 16):
                self.is_open.wait()
                target.sendall(data)
            self.is_open.wait()
            target.shutdown(socket.SHUT_RDWR)


def use(store, name):
    store.sql(f"CREATE TABLE {name} (id BIGINT PRIMARY KEY)")
    table = store.table(name)
    table.insert({"id": range(50)}).result()
    for isolation in ("sequential", "snapshot", "basic") * 3:
        assert len(table.select(isolation=isolation).rows()) == 50


def is_relayed(store):
    multicast = store.cluster.default.core.multicast
    return multicast.lead != multicast.ballot.node


def test_open_and_new_sessions_work_without_the_host_of_the_leader(tmp_path, monkeypatch):
    with ExitStack() as stack:
        folders = Folders(tmp_path)
        stack.callback(folders.kill)
        folders.found("r1 r2 r3 s1 s2 u1 u2 u3", replication=2)
        proxies = {node: Proxy(port, stack) for node, port in folders.ports.items()}
        monkeypatch.setattr(Locator, "locate", lambda _, peer: proxies[peer.node].listener.getsockname())
        store = stack.enter_context(folders.connect())
        use(store, "direct")
        for node in (store.cluster.default.core.multicast.lead.node, "s1", "u1"):
            proxies[node].is_open.clear()
        use(store, "opened")
        assert is_relayed(store)
        with folders.connect("app") as new:
            use(new, "fresh")
            assert is_relayed(new)
        for proxy in proxies.values():
            proxy.is_open.set()
        until(lambda: not is_relayed(store), lambda: "the relay has not ended")
        use(store, "healed")
