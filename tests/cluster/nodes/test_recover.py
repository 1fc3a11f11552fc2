"""A cluster without a data directory survives the loss of its router majority."""

import json
import os
import signal

import numpy as np
import pytest

import crescando
from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.credentials import client_credentials
from crescando.cluster.nodes.recovery import coordinator
from crescando.cluster.nodes.recovery.participant import StorageHolding
from crescando.composition.durability.catalog import table_of
from crescando.composition.durability.format import State
from crescando.composition.durability.salvage import Salvage, dump
from crescando.compute.statement.shape import Column, Kind, Operation, Shape
from crescando.engine.scan import ScanEngine
from crescando.errors import CrescandoError
from crescando.roles.protocol.discovery import Phase
from crescando.schema import ColumnDef, DataType, TableSchema
from crescando.tools.cli.main import main
from crescando.types import FULL_RING, KeyRange, ProcessId
from tests.cluster.nodes.clusters import listens, until
from tests.composition.durability.torture import Site
from tests.scale import full_only

ROWS = [(k, f"row {k}") for k in range(2000)]


def diskless(folder, monkeypatch, **counts):
    site = Site(folder, supers=1, **counts)
    text = site.file.path.read_text().replace("data_dir = 'data'", "data_dir = ':memory:'")
    site.file.path.write_text(text.partition("[durability]")[0])
    site.file = read_cluster_file(site.file.path)
    monkeypatch.chdir(folder)
    return site


def filled(store):
    table = store.create_table("t", like={"k": [1], "v": ["a"]}, primary_key="k")
    table.insert(ROWS).result()
    return table


def crash(site, *nodes):
    before = site.running.nodes
    for number in (signal.SIGSTOP, signal.SIGKILL):
        for node in nodes:
            os.kill(before[node], number)
    for node in nodes:
        until(lambda n=node: site.running.nodes.get(n, before[n]) != before[n], site.output)
        until(lambda n=node: listens(site.file.entry(n).port), site.output)


@pytest.mark.slow
def test_two_of_three_routers_restart(tmp_path, monkeypatch, capsys):
    site = diskless(tmp_path, monkeypatch, routers=3, storages=2)
    with site.up(), site.connect() as store:
        table = filled(store)
        assert main(["recover", "--from-storages"]) == 2
        assert "nothing to recover" in capsys.readouterr().err
        crash(site, "r1", "r2")

        assert main(["certs", "issue", "client/reader"]) == 0
        with pytest.raises(CrescandoError, match="administ"):
            coordinator.recover(site.file, client_credentials(site.file.certificates, "reader"))
        capsys.readouterr()
        assert main(["recover", "--from-storages", "--json"]) == 0

        report = json.loads(capsys.readouterr().out)
        assert (report["rows"], report["uncertain"], report["lost"]) == ({"t": 2000}, [], [])
        until(lambda: serves(table), "the old client has reconnected")
        table.insert([(-1, "new")]).result()
        assert main(["backup", "copy"]) == 0
        assert main(["restore", "copy", "--db", "db"]) == 0
        crash(site, "r3")
        until(lambda: "r3#2 takes part" in site.output(), site.output)
    with crescando.open("db") as copy:
        assert sorted(copy.table("t").select().rows()) == [(-1, "new"), *ROWS]


def serves(table):
    try:
        return table.count() == len(ROWS)
    except CrescandoError:
        return False


@full_only
@pytest.mark.parametrize("after", [Phase.RECOVERED, Phase.COMMITTED])
def test_interrupted_recovery_refills_a_lost_replica(tmp_path, monkeypatch, after):
    site = diskless(tmp_path, monkeypatch, routers=1, storages=3, standby=1)
    perform = coordinator._Coordinator._step

    async def interrupted(self, step, *arguments):
        replies = await perform(self, step, *arguments)
        if step == after:
            raise CrescandoError("interrupted")
        return replies

    with site.up():
        with site.connect() as store:
            filled(store)
        crash(site, "r1", "s2")
        with monkeypatch.context() as patch:
            patch.setattr(coordinator._Coordinator, "_step", interrupted)
            assert main(["recover", "--from-storages"]) == 2
        assert main(["recover", "--from-storages"]) == 0
        with site.connect() as store:
            replicas = store.cluster.replicas("t")
            assert sum(len(store.cluster.read_replica(*each, "t")) for each in replicas) == 2 * len(ROWS)
        until(lambda: main(["status"]) == 0, site.output)


@full_only
def test_lost_range_needs_force(tmp_path, monkeypatch, capsys):
    site = diskless(tmp_path, monkeypatch, routers=1, storages=2, replication=1)
    with site.up():
        with site.connect() as store:
            filled(store)
        crash(site, "r1", "s2")
        assert main(["recover", "--from-storages"]) == 2
        assert "--force" in capsys.readouterr().err
        assert main(["recover", "--from-storages", "--force", "--json"]) == 1
        report = json.loads(capsys.readouterr().out)
        assert report["lost"]
        assert 800 < report["rows"]["t"] < 1200


def test_newest_replica_wins_over_the_local_one():
    schema = TableSchema("t", (ColumnDef("k", DataType.INT64, False),), "k", ("k",)).with_ids(1)
    state, disks = State((table_of(schema, 1),), 2, members=("s1.1", "s2.1")), []
    for node, n in (("s1", 10), ("s2", 12)):
        engine, rows = ScanEngine(), Column(DataType.INT64, np.arange(n))
        engine.set_ranges([FULL_RING])
        engine.create_table(schema)
        insert = Shape(Kind.INSERT, 1, 1, columns=(0,))
        engine.execute([Operation(n, ProcessId("client", "c"), 1, insert, (rows,), (FULL_RING,))])
        disks.append(dump(ProcessId("storage", node, 1), engine, n, state, (FULL_RING,)))

    restored = ScanEngine()
    Salvage(disks).restore(ProcessId("storage", "s1", 1), (FULL_RING,), restored, ScanEngine)

    assert restored.digest(1, FULL_RING) == engine.digest(1, FULL_RING)


def test_report_names_differing_replicas_missed_loads_and_lost_ranges():
    arc = KeyRange(0, 15)
    behind = StorageHolding("s1.1", 5, State(), (arc,), ((arc, 10, b"a"),))
    ahead = StorageHolding("s2.1", 9, State(jobs=((1, "nightly", 0),)), (arc,), ((arc, 12, b"b"),))

    report = coordinator.assess({"s1": behind, "s2": ahead})

    assert "s1 missed the commit of load job 'nightly'" in report.uncertain[0]
    assert "0x0..0xf differed (s2 had 12 rows, s1 had 10 rows)" in report.uncertain[1]
    assert report.lost == ("key range 0x10..0xffffffffffffffff",)
