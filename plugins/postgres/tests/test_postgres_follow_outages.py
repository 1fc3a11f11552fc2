"""A follower never delays its source, and after any outage it is right or reports the problem."""

import threading
import time
from contextlib import ExitStack, closing, contextmanager, suppress
from random import Random

import psycopg
import pytest
from crescando_postgres import ServerThread
from crescando_postgres.follow import Follower, FollowError, follower, verify
from crescando_postgres.follow.connection import acknowledgments, driver
from crescando_postgres.follow.definitions import versions
from postgres_failover import SYNC_VERSION, Site
from postgres_pair import WAIT_S, warnings_of

import crescando
from crescando.errors import CrescandoError
from crescando.spec import ClusterSpec, StorageLimits
from tests.cluster.nodes.clusters import until
from tests.scale import full_only, scaled

pytestmark = pytest.mark.slow

COMMIT_S = 5
"""A commit that takes longer has waited for the follower."""

TABLES = """
    CREATE TABLE t (id serial PRIMARY KEY, n int); INSERT INTO t (n) SELECT 0 FROM generate_series(1, 50);
    CREATE TABLE ballast (id serial PRIMARY KEY, body text); CREATE PUBLICATION p FOR TABLE t, ballast"""
LONG_STRINGS = "SELECT repeat(md5(random()::text), 30) FROM generate_series(1, {})"
SPEC = ClusterSpec(storage=StorageLimits(memory_bytes=20_000_000))
OUTAGES = ["failover", "fork", "lost_slot", "restore_source", "restore_store", "silence", "full_store"]


class Trial:
    """Each outage is a method. A thread writes to the primary, except while that is being replaced."""

    def __init__(self, site, stack, folder, seed=0):
        self.site, self._stack, self._folder, self._rng = site, stack, folder, Random(seed)
        self._writing, self._has_ended, self.delays = threading.RLock(), threading.Event(), []
        site.run(TABLES)
        self._open()
        self._follow()
        self.follower.wait(WAIT_S)
        site.add_standby()
        site.require_standby()
        writer = threading.Thread(target=self._keep_writing)
        writer.start()
        stack.callback(writer.join)
        stack.callback(self._has_ended.set)

    def _open(self):
        self._own = self._stack.enter_context(ExitStack())
        self.store = self._own.enter_context(crescando.open(spec=SPEC))
        self.server = self._own.enter_context(ServerThread(self.store))

    def _follow(self):
        self.follower = self._own.enter_context(Follower(self.store, self.site.url, "p", recopy=True))

    def _keep_writing(self):
        while not self._has_ended.wait(0.02):
            self.commit("INSERT INTO t (n) VALUES (0); UPDATE t SET n = n + 1 WHERE id % 17 = 3")

    def commit(self, statements):
        with self._writing, closing(self.site.open()) as connection:
            pq, end_s = connection.pgconn, time.monotonic() + COMMIT_S
            pq.send_query(statements.encode())
            while pq.consume_input() or pq.is_busy():
                if time.monotonic() > end_s:
                    self.delays.append(statements)
                    self.site.run(f"SELECT pg_terminate_backend({pq.backend_pid})")
                    break
                time.sleep(0.002)
            else:
                assert not pq.get_result().error_message

    def check(self):
        def is_settled():
            with suppress(FollowError):
                self.follower.wait(WAIT_S)
                return True

        until(is_settled, lambda: f"the follower has recovered: {self.follower.status}")
        assert [each.problem for each in verify(self.store, self.site.url, "p")] == [None, None]
        assert self.delays == []

    def failover(self):
        with self._writing:
            self.site.synchronize_slot()
            self.follower.wait(WAIT_S)
            self.follower.close()
            self.site.await_standby()
            self.site.switch_to(self.site.standby)
            self._follow()
        self.check()
        assert self.follower.status.copied_rows == 0

    def fork(self):
        """The standby has the slot, but lacks the last commit."""
        with self._writing:
            self.site.synchronize_slot()
            self.site.stop(self.site.standby)
            self.site.run("SET synchronous_commit = local; INSERT INTO ballast (body) VALUES ('lost')")
            self.follower.wait(WAIT_S)
            self.follower.close()
            self.site.switch_to(self.site.standby)
            self._follow()

    def lost_slot(self):
        with self._writing:
            self.site.switch_to(self.site.standby)

    def restore_source(self):
        saved = self.site.back_up()
        time.sleep(self._rng.random())
        with self._writing:
            self.site.switch_to(saved)

    def restore_store(self):
        crescando.backup(self.store, path := self._folder / f"backup{self._rng.random()}")
        self._own.close()
        self._open()
        crescando.restore(self.store, path)
        drop = "SELECT pg_drop_replication_slot('crescando_p') FROM pg_replication_slots WHERE NOT active"
        until(lambda: self.site.run(f"{drop} AND slot_name = 'crescando_p'"), "the slot is dropped")
        self._follow()

    def silence(self):
        self.site.proxy.forget()
        self.commit("UPDATE t SET n = 0")

    def full_store(self):
        while not self.follower.status.problem:
            self.commit(f"INSERT INTO ballast (body) {LONG_STRINGS.format(4000)}")
            with suppress(FollowError):
                self.follower.wait(WAIT_S)
        assert "memory is full" in self.follower.status.problem
        assert "may be behind" in "".join(warnings_of(self, "SELECT count(*) FROM t"))
        self.commit("ALTER PUBLICATION p DROP TABLE ballast; TRUNCATE ballast")
        until(lambda: "ballast" not in self.store.schemas(), "the table is dropped")
        self.commit("ALTER PUBLICATION p ADD TABLE ballast")


@pytest.fixture
def site(monkeypatch):
    monkeypatch.setattr(driver, "SILENCE_S", 1.0)
    monkeypatch.setattr(acknowledgments, "ADVANCE_S", 2.0)
    with closing(Site()) as running:
        yield running


@contextmanager
def trial(site, folder, seed=0):
    with ExitStack() as stack:
        yield Trial(site, stack, folder, seed)


@pytest.mark.parametrize("seed", range(scaled(1, 5)))
def test_random_outages(site, tmp_path, seed):
    outages = scaled(["failover", "fork", "silence", "full_store"], Random(seed).sample(OUTAGES * 3, 20))
    with trial(site, tmp_path, seed) as running:
        for each in outages:
            print(each, flush=True)
            getattr(running, each)()
            running.check()


@full_only
def test_a_planted_synchronous_follower_is_found(site, tmp_path, monkeypatch):
    monkeypatch.setattr(versions, "role_of", lambda *_: "named")
    monkeypatch.setattr(driver, "SILENCE_S", 60)
    monkeypatch.setitem(globals(), "COMMIT_S", 0.5)
    with trial(site, tmp_path) as running:
        running.follower.wait(WAIT_S)
        running.silence()
        assert running.delays


@full_only
def test_a_planted_blindness_to_forks_is_found(site, tmp_path, monkeypatch):
    monkeypatch.setattr(follower, "has_forked", lambda *_: False)
    with trial(site, tmp_path) as running:
        running.fork()
        with pytest.raises(AssertionError, match="rows that only it has"):
            running.check()


def test_no_commit_is_released_before_the_standby_has_it(site, tmp_path):
    with trial(site, tmp_path) as running, running._writing, closing(site.open()) as connection:
        site.stop(site.standby)
        connection.pgconn.send_query(b"INSERT INTO ballast (body) VALUES ('waiting')")
        until(lambda: running.store.table("ballast").count(), "the follower has the row")
        time.sleep(2.5)
        connection.pgconn.consume_input()
        assert connection.pgconn.is_busy()
        site.start(site.standby)
        until(lambda: connection.pgconn.consume_input() or not connection.pgconn.is_busy(), "it commits")
        [(end,)] = site.run("SELECT pg_current_wal_flush_lsn()")
        advanced = f"SELECT bool_or(confirmed_flush_lsn >= '{end}') FROM pg_replication_slots"
        until(lambda: site.run(advanced)[0][0], "the slot has advanced")


def test_it_is_a_synchronous_standby_only_by_name(site):
    site.run(TABLES)
    site.require_standby()
    with crescando.open() as store:
        with pytest.raises(FollowError, match='list "crescando" in it'):
            Follower(store, site.url, "p")
        site.require_standby('FIRST 1 ("Crescando", *)')
        with Follower(store, site.url, "p") as running:
            running.wait(WAIT_S)
            site.run("DELETE FROM t")
            assert store.table("t").count() == 0


def test_the_slot_can_be_synchronized(site):
    if site.version < SYNC_VERSION:
        pytest.skip(f"needs PostgreSQL {SYNC_VERSION}")
    site.run(TABLES)
    with crescando.open() as store, Follower(store, site.url, "p") as running:
        running.wait(WAIT_S)
        assert site.run("SELECT failover FROM pg_replication_slots") == [(True,)]


def test_a_new_copy_needs_no_room_for_the_old_one(source):
    source.execute(TABLES)
    source.execute(f"INSERT INTO ballast (body) {LONG_STRINGS.format(15_000)}")
    with crescando.open(spec=SPEC) as store:
        with Follower(store, source.url, "p") as running:
            running.wait(WAIT_S)
        store.sql("CREATE VIEW total AS SELECT count(*) FROM ballast")
        source.drop_slot("crescando_p")
        source.execute("DELETE FROM ballast WHERE id = 1")
        with Follower(store, source.url, "p", recopy=True):
            seen = set()

            def is_copied():
                try:
                    seen.add(store.sql("SELECT * FROM total").rows()[0][0])
                except CrescandoError as error:
                    seen.add("freed" if "freed to make room" in str(error) else str(error))
                return 14_999 in seen

            until(is_copied, lambda: f"the table is copied: {seen}")
    assert seen - {15_000} == {"freed", 14_999}


def test_a_new_password_is_read_for_each_connection(site):
    site.run(f"{TABLES}; CREATE ROLE feed LOGIN SUPERUSER PASSWORD 'first'")
    rules, passwords = site._group.folder / "data" / "pg_hba.conf", ["first"]
    rules.write_text(f"host all feed 127.0.0.1/32 scram-sha-256\n{rules.read_text()}")
    site.run("SELECT pg_reload_conf()")
    url = site.url.replace("bench", "feed")
    with crescando.open() as store, Follower(store, url, "p", password=lambda: passwords[-1]) as running:
        running.wait(WAIT_S)
        site.run("ALTER ROLE feed PASSWORD 'second'; DELETE FROM t")
        passwords.append("second")
        site.run("SELECT pg_terminate_backend(pid, 5000) FROM pg_stat_activity WHERE usename = 'feed'")
        with pytest.raises(psycopg.OperationalError):
            psycopg.connect(url, password="first")
        running.wait(WAIT_S)
        assert store.table("t").count() == 0


def test_a_source_that_is_at_work_may_be_silent(source, monkeypatch):
    monkeypatch.setattr(driver, "SILENCE_S", 0.1)
    with driver.Link(driver.Address(source.url, None), threading.Event()) as link:
        assert link.run("SELECT 7 FROM pg_sleep(1.6)") == [["7"]]
