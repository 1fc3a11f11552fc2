"""A real session in virtual time, while replicas hang or die and links are slow or cut."""

import asyncio
import base64
import operator
import random
import threading
from contextlib import ExitStack
from unittest.mock import patch

import pytest

from crescando.client.futures import workers
from crescando.client.futures.waiting import OUTAGE_S, TIMEOUT_S_DEFAULT
from crescando.engine.scan import ScanEngine
from crescando.errors import DeadlineError, OperationError, PredicateError, ReadLostError, UnknownTableError
from crescando.roles.client import session_writes
from crescando.roles.protocol.pins import ReleasePin
from crescando.spec import ClusterSpec
from crescando.testing.harness.blocking import current_call
from crescando.testing.harness.loop import client_clock
from crescando.testing.simulation.sessions import SessionCluster, SimulatedBackend
from tests.scale import full_only

LEVELS = ("sequential", "snapshot", "basic")
REPORT = "SELECT count(*), max(delay) FROM flights WHERE plane = 3"
JOIN = "SELECT sum(delay + seats) FROM flights JOIN planes p ON p.id = plane"


def simulated_workers(loop):
    """Run the session's workers as simulated calls, since virtual time does not wait for other threads."""
    thread, start = threading.current_thread(), workers._Worker.start

    def start_simulated(worker):
        if threading.current_thread() is thread or current_call():
            loop.run_blocking(worker.pool.work)
        else:
            start(worker)

    simulated = type("Worker", (workers._Worker,), {"start": start_simulated})
    # `in_one_step` would start the worker from another thread, where it would run in real time.
    return patch.multiple(workers, _Worker=simulated, SPARES=workers._Spares(), in_one_step=operator.call)


class Site:
    """A cluster on a fast network, and one session."""

    def __init__(self, stack, seed=1, storages=4, replication=3, timeout_s=TIMEOUT_S_DEFAULT):
        spec = ClusterSpec(routers=3, supers=3, storages=storages, replication=replication)
        self.world = world = SessionCluster(seed, engine=ScanEngine, spec=spec, is_durable=False)
        world.turn_s, world.cycle_s, world.network._delay_s = 0.0005, (0.0005, 0.004), (0.0002, 0.001)
        stack.enter_context(client_clock(world.time))
        self.backend = SimulatedBackend(world, "app")
        stack.callback(self.backend.loop.close)
        stack.enter_context(simulated_workers(self.backend.loop))
        self.store = self.backend.session(lambda _: None, timeout_s)
        self.now_s = world.time.now_s
        self.victim = world.first_config.ring.processes[seed % storages]
        self.sql("CREATE TABLE flights (id BIGINT PRIMARY KEY, plane BIGINT, delay BIGINT, visits BIGINT)")
        self.sql("CREATE TABLE planes (id BIGINT PRIMARY KEY, seats BIGINT)")
        self.sql("INSERT INTO flights VALUES " + ", ".join(f"({n}, {n % 5}, {n}, 0)" for n in range(40)))
        self.sql("INSERT INTO planes VALUES " + ", ".join(f"({n}, 1)" for n in range(5)))
        self.flights = self.store.table("flights")

    def pass_time(self, seconds):
        self.world.time.run_until(self.now_s() + seconds)

    def finish(self, future):
        while not future.done():
            assert self.now_s() < 600
            self.pass_time(0.01)
        return future.result()

    def call(self, function):
        return self.finish(self.backend.loop.run_blocking(function))

    def run(self, coroutine):
        return self.finish(self.backend.loop.create_task(coroutine))

    def sql(self, statement, **options):
        return self.call(lambda: self.store.sql(statement, **options))

    def hang(self):
        self.world.nodes[self.victim].pause()

    def cut_off(self, *processes):
        me = self.backend.core.me
        self.world.network.faults.cut |= {pair for each in processes for pair in ((me, each), (each, me))}


@pytest.fixture
def new_site():
    with ExitStack() as stack:
        yield lambda **options: Site(stack, **options)


def read_latencies(site, seconds):
    """Send reads and writes of other columns on a fixed schedule. Any failure is raised."""
    rng, latencies = random.Random(site.world.seed), []
    load = (
        "UPDATE flights SET visits = visits + 1 WHERE id = ?",
        "SELECT count(*), max(delay) FROM flights WHERE plane = ?",
        "UPDATE flights SET visits = visits + 1 WHERE plane = ?",
    )

    async def operation(statement, value):
        began_s = site.now_s()
        result = await site.store.sql_nowait(statement, (value,))
        if statement.startswith("SELECT"):
            assert result.rows() == [(8, 35 + value)]
            latencies.append(site.now_s() - began_s)

    async def client():
        end_s, tasks = site.now_s() + seconds, []
        while site.now_s() < end_s:
            await asyncio.sleep(rng.expovariate(71))
            (statement,) = rng.choices(load, (50, 20, 1))
            tasks.append(asyncio.create_task(operation(statement, rng.randrange(5))))
        await asyncio.gather(*tasks)

    site.run(client())
    return sorted(latencies)


@pytest.mark.parametrize("seed", [1, *(pytest.param(n, marks=full_only) for n in range(2, 6))])
@pytest.mark.parametrize("how", ["pause", "crash"])
def test_reads_hardly_notice_the_loss_of_a_replica(new_site, how, seed):
    site = new_site(seed=seed)
    site.world.later(0.5, getattr(site.world.nodes[site.victim], how))
    latencies = read_latencies(site, 4.5)
    assert latencies[-1] < 0.15


@full_only
@pytest.mark.parametrize("how", ["pause", "crash"])
def test_no_operation_fails_with_the_leader(new_site, how):
    site = new_site()
    site.world.later(0.5, getattr(site.world.nodes[site.world.leader()], how))
    assert read_latencies(site, 4.0)[-1] < 2.5


def in_snapshot(site):
    with site.store.begin(read_only=True) as transaction:
        return transaction.sql(REPORT).rows()


READS = {
    **{x: lambda site, x=x: sorted(site.flights.select(isolation=x).rows()) for x in LEVELS},
    "join": lambda site: site.store.sql(JOIN).rows(),
    "transaction": in_snapshot,
}


@pytest.mark.parametrize("kind", READS)
def test_every_kind_of_read_bypasses_a_hung_replica(new_site, kind):
    site = new_site()
    expected = site.call(lambda: READS[kind](site))
    site.hang()
    began_s = site.now_s()
    calls = [site.backend.loop.run_blocking(lambda: READS[kind](site)) for _ in range(8)]
    assert [site.finish(each) for each in calls] == [expected] * 8
    assert site.now_s() - began_s < 0.5
    while site.now_s() - began_s < 4.5:  # Until after the expulsion.
        sent_s = site.now_s()
        assert site.call(lambda: READS[kind](site)) == expected
        assert site.now_s() - sent_s < 0.2
        site.pass_time(0.25)


@pytest.mark.parametrize("seed", [1, 2, 3])
def test_pin_is_read_around_a_hung_holder(new_site, seed):
    site = new_site(seed=seed)
    pinned = site.call(lambda: site.store.pin("flights"))
    site.hang()
    began_s = site.now_s()
    assert site.call(lambda: pinned.sql(REPORT)).rows() == [(8, 38)]
    assert site.now_s() - began_s < 0.2
    assert site.call(lambda: n_pinned_rows(site, pinned, "flights")) == 40
    assert site.now_s() - began_s < 1.0


def n_pinned_rows(site, pinned, table):
    return sum(len(page) for x in pinned.parts(table) for page in site.store.read_pinned(pinned.ticket, x))


def overtaken(site, read, write):
    """Lose the first result of a read, and write meanwhile. Return what the read reports."""
    expected = site.sql(read).rows()
    deliver = site.backend.core._on_results
    site.backend.core._on_results = lambda *_: None
    reading = site.backend.loop.run_blocking(lambda: site.store.sql(read))
    site.pass_time(0.05)
    site.backend.core._on_results = deliver
    site.call(lambda: write(site.store)) if callable(write) else site.sql(write)
    try:
        return "same" if site.finish(reading).rows() == expected else "changed"
    except ReadLostError:
        return "lost"


def batch(store):
    with store.write_batch() as writes:
        writes.table("planes").update("id = 1", {"seats": 2})
        writes.table("flights").update("id = 3", {"delay": 500})


def transaction(store):
    with store.begin() as each:
        each.sql("UPDATE planes SET seats = 3")
        each.sql("UPDATE flights SET delay = 600 WHERE id = 3")


def load(store, table="flights", rows=None):
    with store.begin_load(table, job="job") as begun, store.stage(begun.ticket, 0, attempt=0) as part:
        part.write(rows or {"id": [99], "plane": [3], "delay": [700], "visits": [0]})
        return begun.commit([part.finish()]).inserted


def test_lost_read_is_repeated_unless_a_later_write_could_change_it(new_site):
    site = new_site(storages=3)
    site.sql(
        "CREATE TABLE crews (id BIGINT PRIMARY KEY, n BIGINT, twice BIGINT GENERATED ALWAYS AS (2 * n)"
        " STORED, plane BIGINT REFERENCES planes ON DELETE CASCADE)"
    )
    site.sql("INSERT INTO crews (id, n, plane) VALUES (1, 1, 4)")
    by_key = "SELECT * FROM flights WHERE id = 1"
    cases = [
        (REPORT, "UPDATE flights SET visits = 1", "same"),
        (REPORT, "UPDATE planes SET seats = 7", "same"),
        (REPORT, "CREATE TABLE gates (id BIGINT PRIMARY KEY)", "same"),
        (REPORT, "DROP TABLE gates", "same"),
        (by_key, "DELETE FROM flights WHERE id = 2", "same"),
        (by_key, "INSERT INTO flights VALUES (2, 2, 2, 2)", "same"),
        (JOIN, "UPDATE flights SET visits = 2", "same"),
        (by_key, "UPDATE flights SET visits = 3 WHERE id = 1", "lost"),
        (by_key, "UPDATE flights SET visits = 4 WHERE plane = 1", "lost"),
        (REPORT, "UPDATE flights SET plane = 3 WHERE id = 0", "lost"),
        ("SELECT count(*) FROM flights", "DELETE FROM flights WHERE id = 2", "lost"),
        ("SELECT twice FROM crews", "UPDATE crews SET n = 5", "lost"),
        ("SELECT count(*) FROM crews", "DELETE FROM planes WHERE id = 4", "lost"),
        (REPORT, batch, "lost"),
        (REPORT, transaction, "lost"),
        (REPORT, load, "lost"),
        (REPORT, "TRUNCATE flights", "lost"),
    ]
    for read, write, expected in cases:
        assert overtaken(site, read, write) == expected, write


def test_planted_bug_that_ignores_columns_changes_an_answer(new_site, monkeypatch):
    monkeypatch.setattr(session_writes, "columns_in", lambda _: set())
    assert overtaken(new_site(), REPORT, "UPDATE flights SET delay = 0") == "changed"


def test_join_uses_the_columns_of_all_its_tables(new_site):
    site = new_site(storages=3)
    sent, submit = [], site.backend.request
    site.backend.request = lambda batch: (sent.extend(batch.requests), submit(batch))
    site.sql(JOIN)
    flights, planes = (site.store.table(name).schema.id for name in ("flights", "planes"))
    assert session_writes._used_columns(sent[-1]) == {flights: {1, 2}, planes: {0, 1}}


def test_read_that_cannot_be_repeated_waits_for_a_slow_replica(new_site):
    site = new_site()
    site.hang()
    site.world.later(2.0, site.world.nodes[site.victim].resume)

    async def client():
        reads = [site.store.sql_nowait(REPORT) for _ in range(12)]
        await site.store.sql_nowait("UPDATE flights SET delay = 0")
        return [(await each).rows() for each in reads]

    assert site.run(client()) == [[(8, 38)]] * 12
    assert site.backend.core.resubmitted == 0


def test_long_scan_is_not_repeated(new_site):
    site = new_site()
    site.world.cycle_s = (5.0, 5.0)
    for index, process in enumerate(site.world.alive("storage")):
        site.world.later(1.0 + 0.7 * index, site.world.nodes[process].pause)
        site.world.later(1.6 + 0.7 * index, site.world.nodes[process].resume)
    assert site.sql(REPORT).rows() == [(8, 38)]
    assert site.backend.core.resubmitted == 0


@pytest.mark.parametrize("is_reset", [False, True])
def test_client_that_cannot_reach_one_host_is_served(new_site, is_reset):
    site = new_site(replication=2)
    core, host = site.backend.core, (site.victim, site.world.alive("super")[0])
    site.cut_off(*host)
    if is_reset:
        core._out.reset += host
    for key in range(12):
        began_s = site.now_s()
        for level in LEVELS:
            # Keys in adjacent ranges have only one common replica.
            where = f"id IN ({key}, {key + 20})"
            assert len(site.call(lambda x=where, y=level: site.flights.select(where=x, isolation=y))) == 2
        assert site.sql("UPDATE flights SET delay = 1").affected == 40
        assert site.now_s() - began_s < 0.3
        site.pass_time(1.0)
    assert in_cluster(site, core.me, *host)


@pytest.mark.parametrize("is_reset", [False, True])
def test_client_that_cannot_reach_one_replica_loads(new_site, is_reset):
    site = new_site(storages=3)
    site.cut_off(site.victim)
    if is_reset:
        site.backend.core._out.reset.append(site.victim)

    def load(first):
        with (
            site.store.begin_load("planes", job=str(first)) as job,
            site.store.stage(job.ticket, 0, attempt=0) as part,
        ):
            part.write({"id": range(first, first + 100), "seats": [2] * 100})
            return job.commit([part.finish()]).inserted

    assert [site.call(lambda x=first: load(x)) for first in (100, 200)] == [100, 100]
    assert in_cluster(site, site.victim)
    site.world.network.heal(resets=False)
    for other in set(site.world.alive("storage")) - {site.victim}:
        site.world.nodes[other].crash()
    site.pass_time(5)
    assert site.sql("SELECT count(*) FROM planes").rows() == [(205,)]


def in_cluster(site, *processes):
    return all(map(site.world.newest().is_member, processes))


def labels(n):
    return {
        "id": list(range(n)),
        "code": [base64.b64encode(random.Random(x).randbytes(750)).decode() for x in range(n)],
    }


@pytest.mark.parametrize(
    ("n", "bytes_per_s", "default_s"), [(1000, 2e5, 2.0), pytest.param(30_000, 1.25e6, 30.0, marks=full_only)]
)
def test_default_timeouts_outlast_a_transfer_that_is_sent_once(
    new_site, monkeypatch, n, bytes_per_s, default_s
):
    monkeypatch.setattr("crescando.client.futures.waiting.OUTAGE_S", default_s)
    site = new_site(storages=3)
    me = site.backend.core.me
    site.sql("CREATE TABLE labels (id BIGINT PRIMARY KEY, code TEXT)")
    link, table = site.world.network.throttle(["app"], bytes_per_s), site.store.table("labels")
    assert site.call(lambda: load(site.store, "labels", labels(n))) == n
    assert link.n_bytes < 3 * 1200 * n

    async def awaited():
        return len(await table.select_nowait(isolation="snapshot"))

    for read in (
        lambda: len(site.sql("SELECT * FROM labels")),
        lambda: site.run(awaited()),
        lambda: len(site.call(lambda: table.select(isolation="basic"))),
        lambda: site.call(lambda: n_pinned_rows(site, site.store.pin("labels"), "labels")),
    ):
        before = link.n_bytes
        assert read() == n
        assert 1000 * n < link.n_bytes - before < 1200 * n
    assert in_cluster(site, me)
    with pytest.raises(DeadlineError):
        site.sql("SELECT * FROM labels", timeout_s=3)


def blocking_or_awaited(site, statement, is_awaited):
    async def awaited():
        return await site.store.sql_nowait(statement)

    return site.run(awaited()) if is_awaited else site.sql(statement)


@pytest.mark.parametrize("is_awaited", [False, True])
@pytest.mark.parametrize("role", ["storage", "router"])
def test_a_call_fails_after_30_seconds_without_a_response(new_site, role, is_awaited):
    site = new_site()
    site.cut_off(*site.world.alive(role))
    began_s = site.now_s()
    with pytest.raises(DeadlineError, match="after 30 s without a response from the cluster"):
        blocking_or_awaited(site, REPORT, is_awaited)
    assert OUTAGE_S - 1 < site.now_s() - began_s < OUTAGE_S + 3


@pytest.mark.parametrize("is_awaited", [False, True])
def test_a_call_has_no_deadline_while_the_cluster_responds(new_site, is_awaited):
    site = new_site(storages=3)
    site.world.cycle_s = (OUTAGE_S + 10, OUTAGE_S + 10)
    began_s = site.now_s()
    assert blocking_or_awaited(site, "UPDATE flights SET visits = visits + 1", is_awaited).affected == 40
    assert site.now_s() - began_s > OUTAGE_S


@pytest.mark.parametrize("isolation", ["snapshot", pytest.param("basic", marks=full_only)])
def test_a_slow_scan_completes_outside_the_log(new_site, isolation):
    site = new_site(storages=3)
    site.world.cycle_s = (OUTAGE_S + 10, OUTAGE_S + 10)
    assert site.call(lambda: site.flights.count("delay >= 0", isolation=isolation)) == 40


def test_a_wait_for_a_lock_has_no_deadline(new_site):
    site = new_site(storages=3)
    holder = site.call(lambda: site.store.subsession().begin(locks=True))
    waiter = site.call(lambda: site.store.subsession().begin(locks=True))
    visit = "UPDATE flights SET visits = visits + 1 WHERE id = 1 RETURNING visits"
    site.call(lambda: holder.sql(visit))
    waiting = site.backend.loop.run_blocking(lambda: waiter.sql(visit).rows())
    site.pass_time(OUTAGE_S + 10)
    assert not waiting.done()
    site.call(holder.commit)
    assert site.finish(waiting) == [(2,)]


MISSING = [
    "SELECT * FROM depots",
    "SELECT * FROM depots JOIN flights USING (id)",
    "SELECT * FROM sales.depots",
    "SELECT gate FROM flights",
    "SELECT f.gate FROM flights f JOIN planes p ON p.id = plane",
    "SELECT nextval('tickets')",
    "INSERT INTO depots VALUES (1)",
    "INSERT INTO flights (id, gate) VALUES (1, 1)",
    "UPDATE flights SET gate = 1",
    "CREATE TABLE IF NOT EXISTS flights (id BIGINT PRIMARY KEY)",
    "CREATE VIEW v AS SELECT * FROM depots",
    "ALTER TABLE IF EXISTS depots ADD COLUMN n BIGINT",
    "ALTER TABLE flights DROP COLUMN IF EXISTS gate",
    "TRUNCATE depots",
    *(f"DROP {kind} {how} x" for kind in ("TABLE", "VIEW", "INDEX", "SCHEMA") for how in ("", "IF EXISTS")),
    "SELECT CAST('a' AS mood)",
    "CREATE TABLE moods (id BIGINT PRIMARY KEY, m mood)",
    "DROP TYPE IF EXISTS mood",
    "DROP SEQUENCE IF EXISTS tickets",
    "SELECT currval('tickets')",
]


@pytest.mark.parametrize("how", ["crash", "pause"])
def test_outage_is_never_reported_as_a_missing_object(new_site, how):
    site = new_site(timeout_s=0.3)
    store, wrong = site.store, {}
    with pytest.raises(UnknownTableError):
        site.sql(MISSING[0])
    for router in site.world.alive("router"):
        getattr(site.world.nodes[router], how)()
    calls = {x: lambda x=x: store.sql(x) for x in MISSING}
    calls |= {
        "tables": store.tables,
        "table": lambda: store.table("depots"),
        "select": lambda: site.flights.select(["gate"]),
        "insert": lambda: site.flights.insert([{"id": 1, "gate": 1}]),
        "update": lambda: site.flights.update("id = 1", {"gate": 1}),
        "drop": lambda: store.drop_table("depots"),
        "pin": lambda: store.pin("depots"),
        "load": lambda: store.begin_load("depots", job="job"),
        "transaction": lambda: store.begin().table("depots"),
        "batch": lambda: store.write_batch().table("depots"),
    }
    if how == "crash":  # These never wait, so they report only an outage that is known.
        calls["nowait"] = lambda: site.flights.select_nowait(["gate"])
        calls["describe"] = lambda: store.describe(MISSING[0])
    for name, call in calls.items():
        try:
            wrong[name] = site.call(call)
        except OperationError:
            pass
        except Exception as error:  # noqa: BLE001  # All wrong reports are listed together.
            wrong[name] = error
    assert not wrong, "\n".join(f"{name}: {each!r}" for name, each in wrong.items())
    with pytest.raises(PredicateError):
        site.sql("SELECT FROM WHERE")


@pytest.mark.parametrize("seed", [1, 2])
def test_a_pin_beside_a_hanging_replica_names_all_others(new_site, seed):
    site = new_site(seed=seed, storages=3, replication=3)
    site.world.network._delay_s = (0.001, 0.03)
    site.hang()
    for _ in range(20):
        pinned = site.call(lambda: site.store.pin("flights"))
        assert min(len(part.owners) for part in pinned.parts("flights")) >= 2


def test_a_pin_that_times_out_names_the_missing_replica_and_is_released(new_site, monkeypatch):
    site, released, send = new_site(storages=2, replication=1), [], SimulatedBackend.send_to

    def record(backend, process, make_message, callback):
        if isinstance(getattr(make_message(0), "question", None), ReleasePin):
            released.append(process)
        send(backend, process, make_message, callback)

    monkeypatch.setattr(SimulatedBackend, "send_to", record)
    site.cut_off(site.victim)
    with pytest.raises(DeadlineError, match=f"no response from {site.victim}"):
        site.call(lambda: site.store.pin("flights", timeout_s=2))
    site.pass_time(0.1)
    assert set(released) - {site.victim}
