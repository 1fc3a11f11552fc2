"""Failures and administration while the hosts run two releases, under a client of the previous one.

Each test starts a cluster of its own. `test_upgrade` is the quick test of the same feature.
"""

import json
import time
from contextlib import contextmanager

import pytest

import crescando
from tests.cluster.nodes.clusters import until
from tests.releases.checkouts import TODAY
from tests.releases.hosts import ADDRESSES, NEW_FORMAT, OLD_FORMAT, running_hosts
from tests.releases.hosts_installations import PREVIOUS, checked_out
from tests.releases.loads import PythonLoad
from tests.releases.upgrade_plants import plant_wrong_row, with_wrong_rows
from tests.scale import full_only

pytestmark = [full_only, pytest.mark.slow]

N_ROWS = 100_000

# The number of new hosts, and the release of the lead router.
MIXES = {f"{n}-new-{leader}-leader": (n, leader) for n in (1, 2) for leader in ("old", "new")}


def mixes(*names):
    return pytest.mark.parametrize("mix", [MIXES[name] for name in names], ids=names)


every_mix = mixes(*MIXES)
both_majorities = mixes("1-new-old-leader", "2-new-new-leader")


@pytest.fixture
def releases():
    return checked_out(PREVIOUS), checked_out(TODAY)


@contextmanager
def loaded_cluster(folder, releases, **options):
    """Run the old release under load. Afterwards, all writes must be stored and the replicas equal."""
    with running_hosts(folder, *releases, **options) as hosts, PythonLoad(hosts, N_ROWS) as load:
        yield hosts, load
        load.await_progress()
        load.finish()
        load.check_writes(hosts.old)
        hosts.await_health()
        hosts.verify()


def mix_releases(hosts, n_new, leader):
    """Restart hosts until so many are new, and the lead router has the chosen release."""
    if leader == "new":
        hosts.upgrade()
    followers = sorted(set(ADDRESSES) - {hosts.leader()})
    if leader == "new":
        hosts.restart(hosts.old, *followers[: len(ADDRESSES) - n_new])
    else:
        hosts.restart(hosts.new, *followers[:n_new])
    assert len(hosts.running(hosts.new)) == n_new
    assert hosts.leader() in hosts.running(getattr(hosts, leader))


@pytest.fixture
def mixed(tmp_path, releases, mix):
    """A mixed cluster under load, in which no operation may fail."""
    with loaded_cluster(tmp_path, releases) as (hosts, load):
        mix_releases(hosts, *mix)
        yield hosts
    assert not load.failures()
    assert hosts.disk_formats() == {OLD_FORMAT}


def installations(hosts):
    return {address: each for each in (hosts.old, hosts.new) for address in hosts.running(each)}


def minority(hosts):
    """Return the host whose release no other runs."""
    [address] = min(hosts.running(hosts.old), hosts.running(hosts.new), key=len)
    return address


def processes(hosts):
    return [node["process"] for node in hosts.await_health()["nodes"]]


@every_mix
def test_killed_leader(mixed):
    leader, before = mixed.leader(), installations(mixed)
    mixed.kill(leader)
    mixed.sql(mixed.old, "CREATE TABLE written_meanwhile (id BIGINT PRIMARY KEY)")
    mixed.start({leader: before[leader]})
    assert "written_meanwhile" in mixed.await_health()["tables"]


@both_majorities
def test_move_to_the_other_release(mixed):
    """The minority's node gives up its rows and gets them back, so each transfer is between releases."""
    [node] = [node for node in mixed.pids(minority(mixed)) if node.startswith("s")]
    mixed.run(mixed.new, "contract", node, "--replication", 2)
    assert node not in json.dumps(json.loads(mixed.run(mixed.new, "ring", "--json"))["ring"])
    mixed.run(mixed.new, "expand", node, "--replication", 3)
    assert mixed.await_health()["replication"] == 3


@both_majorities
def test_large_transaction(mixed):
    before = processes(mixed)
    *_, committed, _, rolled_back = mixed.sql(
        mixed.old,
        "CREATE TABLE large (id BIGINT PRIMARY KEY, n BIGINT)",
        "BEGIN",
        "INSERT INTO large SELECT i, 0 FROM generate_series(1, 60000) AS g(i)",
        "UPDATE large SET n = n + 2",
        "DELETE FROM large WHERE id > 40000",
        "COMMIT",
        "SELECT count(*), sum(n) FROM large",
        "BEGIN",
        "UPDATE large SET n = 0",
        "SELECT count(*), sum(n) FROM large",
        "ROLLBACK",
        "SELECT count(*), sum(n) FROM large",
    )
    assert committed == rolled_back == [(40_000, 80_000)]
    assert processes(mixed) == before


@both_majorities
def test_ddl(mixed):
    before = processes(mixed)
    *_, rows = mixed.sql(
        mixed.old,
        "CREATE TABLE parents (id BIGINT PRIMARY KEY, code INT)",
        "INSERT INTO parents SELECT i, i FROM generate_series(1, 30000) AS g(i)",
        "ALTER TABLE parents ADD COLUMN name TEXT DEFAULT 'none'",
        "ALTER TABLE parents ALTER COLUMN code TYPE BIGINT",
        "ALTER TABLE parents ADD CONSTRAINT one_code UNIQUE (code)",
        "ALTER TABLE parents RENAME COLUMN name TO label",
        "CREATE TABLE children (id BIGINT PRIMARY KEY, parent BIGINT REFERENCES parents, CHECK (id > 0))",
        "INSERT INTO children VALUES (1, 5)",
        "TRUNCATE children",
        "INSERT INTO children VALUES (2, 7)",
        "CREATE VIEW family AS SELECT c.id, code, label FROM children c JOIN parents p ON p.id = parent",
        "SELECT * FROM family",
    )
    assert rows == [(2, 7, "none")]
    assert processes(mixed) == before


@both_majorities
def test_previous_release_restores_a_backup(mixed, tmp_path):
    [[(n_orders,)]] = mixed.sql(mixed.old, "SELECT count(*) FROM orders")
    mixed.run(mixed.new, "backup", tmp_path / "backup")
    mixed.run(mixed.old, "restore", "--db", tmp_path / "restored", tmp_path / "backup")
    query = f"""
        SELECT (SELECT count(*) FROM items) AS items, (SELECT count(*) >= {n_orders} FROM orders) AS orders,
            (SELECT count(*) FROM transfers) + (SELECT balance FROM accounts WHERE id = 0) AS imbalance
    """
    output = mixed.run(mixed.old, "sql", "--db", tmp_path / "restored", "--json", query)
    assert json.loads(output) == [{"items": N_ROWS, "orders": True, "imbalance": 0}]


@both_majorities
def test_start_from_disk(tmp_path, releases, mix):
    with loaded_cluster(tmp_path, releases) as (hosts, load):
        mix_releases(hosts, *mix)
        before, outage_started = installations(hosts), time.time()
        hosts.kill()
        hosts.start(before)
        hosts.await_health()
        outage_ended = time.time()
        load.await_progress()
        assert hosts.disk_formats() == {OLD_FORMAT}
        hosts.restart(hosts.old, *hosts.running(hosts.new))
    assert not load.failures_outside(outage_started, outage_ended)


@both_majorities
def test_verify_only_reports_a_difference(tmp_path, releases, mix):
    faulty = [with_wrong_rows(each, tmp_path / each.version) for each in releases]
    with running_hosts(tmp_path, *faulty) as hosts:
        hosts.sql(
            hosts.old,
            "CREATE TABLE planted (id BIGINT PRIMARY KEY, n BIGINT)",
            "INSERT INTO planted SELECT i, i FROM generate_series(1, 300) AS g(i)",
        )
        mix_releases(hosts, *mix)
        hosts.verify()
        before, victim = processes(hosts), minority(hosts)
        plant_wrong_row(hosts, victim)
        # An expelled replica would be repaired, and then the second comparison would find nothing.
        for _ in range(2):
            [difference] = json.loads(hosts.run(hosts.new, "verify", "--json", status=1))["differences"]
            assert difference["table"] == "planted"
            assert set(difference["nodes"]) <= set(hosts.pids(victim))
        assert not hosts.status()["failed"]
        assert [node["process"] for node in hosts.status()["nodes"]] == before


def test_interrupted_upgrade_is_repeated(tmp_path, releases):
    with loaded_cluster(tmp_path, releases) as (hosts, load):
        with hosts.spawned(hosts.new, "upgrade", *hosts.restart_options(hosts.new)) as upgrade:
            until(lambda: len(hosts.starts()) > len(ADDRESSES), "one host has been restarted")
            assert upgrade.poll() is None
        [first] = hosts.running(hosts.new)
        pids = hosts.pids(first)
        hosts.upgrade()
        assert hosts.pids(first) == pids
        hosts.upgrade()
        assert len(hosts.starts()) == 2 * len(ADDRESSES)
        hosts.finalize()
        hosts.finalize()
    assert not load.failures()


def test_upgrade_interrupted_while_a_host_is_down(tmp_path, releases):
    with loaded_cluster(tmp_path, releases) as (hosts, load):
        with hosts.spawned(hosts.new, "upgrade", *hosts.restart_options(None)) as upgrade:
            until(lambda: any(x.description.endswith("stopped") for x in hosts.events()), "a host is down")
            assert upgrade.poll() is None
        load.await_progress()
        hosts.upgrade()
        hosts.finalize()
    assert not load.failures()


def test_stopping_all_hosts_needs_no_finalization(tmp_path, releases):
    with loaded_cluster(tmp_path, releases) as (hosts, load):
        outage_started = time.time()
        hosts.stop()
        hosts.start(dict.fromkeys(ADDRESSES, hosts.new))
        hosts.await_health()
        outage_ended = time.time()
        with crescando.connect(hosts.url, tls=hosts.certificate) as store:
            assert store.sql("SELECT count(*) FROM items").rows() == [(N_ROWS,)]
        hosts.await_disk_format(NEW_FORMAT)
    assert not load.failures_outside(outage_started, outage_ended)


def test_old_host_without_files_is_refused_after_finalization(tmp_path, releases):
    with loaded_cluster(tmp_path, releases, is_durable=False) as (hosts, load):
        hosts.upgrade()
        hosts.finalize()
        hosts.stop(ADDRESSES[0])
        hosts.start_refused(ADDRESSES[0], hosts.old, f"{hosts.old.version}.*{hosts.new.version}.*install")
        hosts.start({ADDRESSES[0]: hosts.new})
    assert not load.failures()
