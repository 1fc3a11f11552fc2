"""Selecting components: a consensus plug-in in real stores, and choices that must be refused."""

import json
import threading
from dataclasses import replace

import pytest

import crescando
from crescando import registry
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.server.lifecycle import make_node
from crescando.consensus import Declaration
from crescando.consensus.multipaxos.messages import Fetch
from crescando.engine.kv import KvEngine
from crescando.errors import PluginError, RemoteProtocolError, SessionRefusedError, SpecError
from crescando.roles.protocol import codec as wire
from crescando.roles.protocol.messages import Ping
from crescando.routing.rubberband.config import Rubberband
from crescando.spec import COMPONENTS, ENGINES, ClusterSpec, SuperTiming
from crescando.testing.acceptance import check_flights, launched
from crescando.testing.conformance import BroadcastSubject, check_broadcast
from crescando.tools.cli.clusters import url_of
from crescando.tools.cli.main import main
from crescando.transport import StreamTransport
from crescando.types import ProcessId
from tests.consensus.sequencer import Append, Sequencer, Stored
from tests.scale import full_only

R1, R2 = ProcessId("router", "r1", 1), ProcessId("router", "r2", 1)
SPEC = ClusterSpec(routers=3, super_=SuperTiming(suspicion_s=120))
SETTINGS = """
cluster = { consensus = "sequencer", replication = 1, engine = "kv" }
options.consensus.window = 4
storages.count = 1
supers.count = 1
supervision.suspicion_s = 120
consensus.election_s = 30
ordering.max_lag_s = 120
"""


@pytest.fixture
def installed(tmp_path, monkeypatch):
    info = tmp_path / "site" / "sequencer-2.5.dist-info"
    info.mkdir(parents=True)
    (info / "METADATA").write_text("Name: sequencer\nVersion: 2.5\n")
    entries = info / "entry_points.txt"
    entries.write_text(
        "[crescando.consensus]\nsequencer = tests.consensus.sequencer:Sequencer\n"
        "broken = tests.consensus.sequencer:Absent\n"
    )
    monkeypatch.syspath_prepend(info.parent)
    registry.refresh()
    yield entries
    registry.refresh()


def check_store(store):
    table = check_flights(store, rows=200)
    for isolation in ("snapshot", "basic"):
        with pytest.raises(PluginError, match="equencer' lacks the read rounds capability"):
            table.select(isolation=isolation)
    with pytest.raises(PluginError, match="equencer' lacks the reconfiguration capability"):
        store.cluster.remove_router("router/r3")
    assert table.count() > 100
    return table


def test_a_minimal_consensus_plugin_conforms():
    assert (
        check_broadcast(BroadcastSubject.of(Sequencer, crashes=0, changes=False, attests=False), seeds=2)
        >= 10
    )


def test_a_consensus_plugin_serves_an_embedded_store_and_its_data_directory(tmp_path):
    with crescando.open(tmp_path, spec=SPEC, consensus=Sequencer, timeout_s=120) as store:
        table = check_store(store)
        for change in (store.cluster.add_router, lambda: store.cluster.restart_router("router/r2")):
            with pytest.raises(PluginError, match="reconfiguration"):
                change()
        store.cluster.kill("router/r3")
        count = table.count()
    with crescando.open(tmp_path, spec=SPEC, consensus=Sequencer, timeout_s=120) as store:
        assert store.table("flights").count() == count


@full_only
def test_a_consensus_plugin_serves_real_processes_and_mismatches_are_refused(
    installed, tmp_path, monkeypatch
):
    monkeypatch.setenv("CRESCANDO_KERNELS", "numpy")
    with launched(tmp_path, SETTINGS) as store:
        monkeypatch.chdir(tmp_path)
        count = check_store(store).count()
        assert store.cluster.components.consensus == registry.Plugin(
            "consensus", "sequencer", "1", '{"window": 4}'
        )

        file = read_cluster_file("cluster.toml")
        seats = (*file.entries, replace(file.entry("s1"), node="s2", port=0, is_founding=False))
        for consensus, version, problem in (
            ("multipaxos", 1, "'multipaxos', but .* uses 'sequencer'"),
            ("sequencer", 1, "'sequencer' with different options"),
            (file.spec.consensus, 2, "'sequencer' version '2'"),
        ):
            monkeypatch.setattr(Sequencer, "version", version, raising=False)
            node = make_node(replace(file, entries=seats, spec=replace(file.spec, consensus=consensus)), "s2")
            try:
                node.start()
                with pytest.raises(PluginError, match=problem):
                    node.wait_ready(60)
            finally:
                node.stop(60)

        options = {"tls": "certs", "client": "admin", "connect_s": 60}
        with pytest.raises(SessionRefusedError, match=r"transport plug-in .* uses 'tls'"):
            crescando.connect(url_of(file), transport=StreamTransport, **options)
        with monkeypatch.context() as patch:
            patch.setattr(Rubberband, "version", 2, raising=False)
            with pytest.raises(PluginError, match="'rubberband' has version 2 here"):
                crescando.connect(url_of(file), **options)

        # Nodes need the consensus plug-in; clients do not.
        installed.unlink()
        registry.refresh()
        with pytest.raises(PluginError, match="'sequencer' is not installed"):
            read_cluster_file("cluster.toml")
        with crescando.connect(url_of(file), **options) as client:
            assert client.table("flights").count() == count


def test_embedded_messages_travel_over_the_chosen_transport():
    encoded = set()

    class Loopback(StreamTransport):
        def __init__(self, context):
            def encode(message):
                encoded.add(type(message).__name__)
                return context.codec[0](message)

            super().__init__(replace(context, codec=(encode, context.codec[1])))

        def check_peer(self, connected):
            return ""

    with crescando.open(spec=SPEC, transport=Loopback, consensus=Sequencer, timeout_s=120) as store:
        check_flights(store, rows=200)
    assert encoded >= {"Append", "Stored", "RouteRequest", "Deliver", "Results"}


def test_the_codec_accepts_only_declared_messages_from_declared_senders():
    codec = wire.codec_for(registry.select("consensus", Sequencer))
    message = Append(R1, 0, (), 0)
    assert codec.decoder_for(R1, R2)(codec.encode(message)) == message
    for decode, refused, problem in (
        (codec.decoder_for(R2, R1), message, "came from router/r2"),
        (codec.decoder_for(ProcessId("client", "c"), R1), Stored(1), "a client may not send Stored"),
        (codec.decoder_for(R1, R2), Fetch(1), "malformed"),
        (wire.decoder_for(R1, R2), message, "malformed"),
    ):
        with pytest.raises(RemoteProtocolError, match=problem):
            decode(codec.encode(refused))


@pytest.mark.parametrize(
    ("declaration", "problem"),
    [
        (Declaration(Ping), "declared twice"),
        (Declaration(dict), "must be a msgspec.Struct"),
        (Declaration(Stored, [("client", "router")]), "only between routers"),
    ],
)
def test_invalid_declarations_are_refused(declaration, problem):
    class Invalid(Sequencer):
        messages = staticmethod(lambda _: [declaration])

    with pytest.raises(PluginError, match=f"Invalid.*{problem}"):
        crescando.open(consensus=Invalid)


class Incomplete:
    messages = staticmethod(Sequencer.messages)

    def __init__(self, argument):
        pass

    @classmethod
    def found(cls, founding):
        return cls(founding)


class Raising(Incomplete):
    def __init__(self, argument):
        raise ValueError("out of order")


@pytest.mark.parametrize("kind", ["transport", "consensus", "routing", "engine"])
@pytest.mark.parametrize("factory", [Incomplete, Raising])
def test_an_unusable_factory_is_named_and_leaves_no_thread(kind, factory):
    before = set(threading.enumerate())
    with pytest.raises(PluginError, match=f"{kind} plug-in .*{factory.__name__}"):
        crescando.open(**{"engine": "kv", kind: factory})
    assert set(threading.enumerate()) <= before


def test_a_member_that_raises_stops_only_its_router():
    class Failing(Sequencer):
        def flush(self, now_s):
            if self.me == R2:
                raise KeyError("lost")
            return super().flush(now_s)

    with crescando.open(spec=SPEC, consensus=Failing, timeout_s=120) as store:
        check_flights(store, rows=200)
        (stopped,) = (each for each in store.cluster.status().routers if not each.is_alive)
        assert "Failing' failed in flush(): KeyError" in stopped.reason


@pytest.mark.parametrize("kind", COMPONENTS)
def test_an_unknown_name_is_reported_with_the_installed_ones(kind):
    with pytest.raises(PluginError, match=rf"{kind} plug-in 'nope' is not installed \(installed: \w+"):
        crescando.open(**{kind: "nope"})


def test_engines_can_be_registered_in_the_spec_module(monkeypatch):
    made = []
    monkeypatch.setitem(ENGINES, "mine", lambda _: made.append(KvEngine()) or made[-1])
    with crescando.open(spec=ClusterSpec(engine="mine", storages=2)):
        assert len(made) == 2


@pytest.mark.parametrize(
    ("settings", "problem"),
    [
        ("options.routing.x = 1", "set cluster.routing"),
        ("options.routng.x = 1", "did you mean 'routing'"),
        ("options.routing = 1", "must be a table"),
        ("cluster.engine = 'kv'\noptions.engine.day = 2020-01-01", "must be JSON values"),
        ("labels.s9.zone = 'a'", "has no key 's9'"),
        ("labels.s1.zone = 1", "must map strings to strings"),
        ("labels.s1 = 'eu'", "must map strings to strings"),
    ],
)
def test_invalid_options_and_labels_are_refused(tmp_path, settings, problem):
    (tmp_path / "cluster.toml").write_text(settings)
    with pytest.raises(SpecError, match=problem):
        read_cluster_file(tmp_path / "cluster.toml")


def test_the_command_lists_plugins_and_reports_broken_ones(installed, capsys):
    assert main(["plugins", "--json"]) == 1
    found = {each["name"]: each for each in json.loads(capsys.readouterr().out)}
    assert found.keys() >= {"tls", "multipaxos", "rubberband", "scan"}
    assert "cannot be imported" in found["broken"]["error"]
    main(["plugins"])
    assert ["consensus", "sequencer", "1", "sequencer", "2.5"] in map(
        str.split, capsys.readouterr().out.splitlines()
    )
