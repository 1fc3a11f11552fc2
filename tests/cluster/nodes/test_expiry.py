"""Renewing certificates that have expired expels no replica."""

import datetime
import time

import pytest

import crescando
from crescando.certificates import Authority, check, node_files
from crescando.roles.supervisor.detector import FailureDetector, SuperTiming
from crescando.tools.cli.main import main
from crescando.types import ProcessId
from tests.cluster.nodes.clusters import PATIENCE_S, write_cluster


def test_lag_is_excused_for_as_long_as_connections_can_take_to_recover():
    router, storage = ProcessId("router", "r1", 1), ProcessId("storage", "s1", 1)
    detector = FailureDetector(SuperTiming())
    detector.set_routers([router], 0.0)
    detector.set_members([storage], 0.0)

    def is_overdue_at(now_s):
        for each in (router, storage):
            detector.on_response(each, now_s)
        detector.on_report([storage] if now_s else [], [], now_s)
        return detector.is_overdue(detector.members[storage], now_s)

    assert not is_overdue_at(0.0)
    assert [now_s for now_s in range(100, 132) if is_overdue_at(float(now_s))] == [130, 131]


@pytest.mark.full
def test_a_renewal_after_the_expiry_expels_no_node(tmp_path, monkeypatch):
    monkeypatch.chdir(tmp_path)
    file, authority = write_cluster(tmp_path, storages=3), Authority(tmp_path / "certs")
    url = "crescando://" + ",".join(each.address for each in file.entries)

    def issue_all(lifetime_s):
        for path in node_files(authority.folder):
            authority.issue(*check(path).names, path=path, lifetime=datetime.timedelta(seconds=lifetime_s))

    def members(store):
        status = store.cluster.status()
        return {each.process for each in (*status.routers, *status.storages, *status.supers)}

    assert main(["up", "-d", "--timeout", str(PATIENCE_S)]) == 0
    try:
        with crescando.connect(url, tls=tmp_path / "certs") as store:
            store.sql("CREATE TABLE t AS SELECT 1 AS n")
            before = members(store)
        issue_all(20)
        time.sleep(50)
        assert main(["status"]) != 0
        issue_all(86_400)
        with crescando.connect(url, tls=tmp_path / "certs", connect_s=PATIENCE_S) as store:
            for _ in range(35):  # Beyond every allowance of the supervisors.
                store.sql("UPDATE t SET n = n + 1")
                time.sleep(1)
            assert store.sql("SELECT n FROM t").rows() == [(36,)]
            assert members(store) == before
    finally:
        main(["down"])
