"""Reference tables in stores with several storage processes, against a store with one."""

import threading
from itertools import islice

import pytest

import crescando
from crescando.compute.statement.relations import Placement
from crescando.errors import ConstraintError, CrescandoError, MemoryFullError
from crescando.query.execute.joins import copies
from crescando.query.execute.joins.distributed import advice
from crescando.roles.limits import StorageLimits
from crescando.routing.rubberband.healing import RingHealer
from crescando.spec import ClusterSpec
from crescando.types import REFERENCE_RANGE
from tests.placement import shop
from tests.scale import full_only, quick_cases


def opened(*path, **options):
    return crescando.open(*path, timeout_s=120, **options)


@pytest.fixture
def oracle():
    with opened() as store:
        shop.create(store)
        yield store


@pytest.fixture
def copied(monkeypatch):
    """The tables that joins have copied."""
    names, whole_table = [], copies.whole_table
    monkeypatch.setattr(copies, "whole_table", lambda x: names.append(x.name) or whole_table(x))
    return names


def apply(statements, *stores):
    for group in statements:
        for store in stores:
            for statement in group:
                store.sql(statement)


def assert_replicas_equal(store, table):
    ring = store.cluster.config().ring
    expected = sorted(store.sql(f"SELECT * FROM {table}").rows(), key=repr)
    for process in set(ring.processes) & store.cluster.config().storages:
        assert (
            sorted(store.cluster.read_replica(process, REFERENCE_RANGE, table).rows(), key=repr) == expected
        )


@quick_cases("4-3")
@pytest.mark.parametrize(("storages", "replication"), [(2, 1), (4, 1), (4, 3), (3, 3)])
def test_joins_run_where_the_rows_are(oracle, copied, storages, replication):
    with opened(storages=storages, replication=replication) as store:
        shop.create(store)
        shop.await_sharing(store)
        apply(islice(shop.changes(storages), 25), store, oracle)
        copied.clear()

        assert shop.answers(store, shop.LOCAL) == shop.answers(oracle, shop.LOCAL)
        assert copied == []
        assert shop.answers(store) == shop.answers(oracle)
        assert not {"regions", "goods", "notes"} & set(copied)
        for table in ("regions", "goods", "notes"):
            assert_replicas_equal(store, table)


def test_a_planted_placement_bug_is_found(oracle, monkeypatch):
    monkeypatch.setattr(Placement, "is_in_place", lambda *_: True)
    with opened(storages=3, replication=1) as store:
        shop.create(store)
        shop.await_sharing(store)

        assert shop.answers(store) != shop.answers(oracle)


@full_only
def test_joins_are_right_before_the_tables_are_shared(oracle, copied, monkeypatch):
    monkeypatch.setattr(RingHealer, "plan_sharing", lambda *_: None)
    with opened(storages=3, replication=1) as store:
        shop.create(store)

        assert shop.answers(store) == shop.answers(oracle)
        assert "goods" in copied


@pytest.mark.parametrize("query", [shop.LOCAL[3], shop.LOCAL[7], "SELECT sum(price) FROM goods"])
def test_one_process_answers_for_one_tenant_or_for_reference_tables(query):
    with opened(storages=4, replication=1) as store:
        shop.create(store)
        shop.await_sharing(store)
        store.sql(query)
        before = shop.counted(store, "operations")
        store.sql(query)

        assert sum(n > before[x] for x, n in shop.counted(store, "operations").items()) == 1


@quick_cases(every=3)
@pytest.mark.parametrize("query", [shop.LOCAL[0], shop.LOCAL[5], "SELECT good, sum(n) FROM lines GROUP BY 1"])
def test_each_range_is_scanned_once(oracle, query):
    def scanned(store):
        store.reuse = False
        store.sql("ALTER TABLE lines DROP CONSTRAINT lines_good_fkey")
        store.sql(
            "INSERT INTO lines SELECT g % 997, g, 0, g % 50, g % 9 FROM generate_series(3000, 299999) g"
        )
        for _ in range(8):
            store.sql(query)
        before = sum(shop.counted(store, "rows_scanned").values())
        store.sql(query)
        return sum(shop.counted(store, "rows_scanned").values()) - before

    with opened(storages=4, replication=3) as store:
        shop.create(store)
        shop.await_sharing(store)

        assert 300_000 <= scanned(store) < 1.15 * scanned(oracle)


def test_constraints_span_placements():
    with opened(storages=3, replication=1) as store:
        shop.create(store)
        shop.await_sharing(store)
        for statement in (
            "INSERT INTO lines VALUES (1, 9999, 1, 777, 1)",
            "INSERT INTO regions VALUES (99, 'region 1')",
            "INSERT INTO goods VALUES (1, 1, 1)",
            "UPDATE goods SET id = 500 WHERE id = 7",
        ):
            with pytest.raises(ConstraintError):
                store.sql(statement)
        store.sql("DELETE FROM regions WHERE id = 3")

        assert store.sql("SELECT count(*) FROM lines WHERE good % 7 = 3").rows() == [(0,)]
        assert_replicas_equal(store, "goods")


@full_only
def test_moves_and_a_repair_under_load(oracle):
    with opened(storages=1, replication=1) as store:
        shop.create(store)
        cluster, is_done, applied, errors = store.cluster, threading.Event(), [], []

        def work():
            try:
                with store.subsession() as session:
                    for number, group in enumerate(shop.changes(0)):
                        apply([group], session)
                        applied.append(group)
                        session.sql(shop.LOCAL[number % len(shop.LOCAL)])
                        if is_done.wait(0.005):
                            return
            except CrescandoError as error:
                errors.append(error)

        worker = threading.Thread(target=work)
        worker.start()
        try:
            second, third, fourth = (cluster.start_storage() for _ in range(3))
            cluster.expand(second).result(120)
            cluster.expand(third, replication=2).result(120)
            cluster.replicate(3).result(120)
            cluster.replicate(2).result(120)
            cluster.rebalance(third, at=12_345).result(120)
            cluster.replace(second, by=fourth).result(120)
            cluster.contract(third, replication=1).result(120)
            cluster.expand(third, replication=2).result(120)
        finally:
            is_done.set()
            worker.join()
        cluster.kill(third)
        shop.until(lambda: second in cluster.config().ring.processes)
        apply(applied, oracle)

        assert errors == []
        assert shop.answers(store) == shop.answers(oracle)
        assert_replicas_equal(store, "goods")


def test_a_table_is_converted_while_it_is_in_use(oracle, copied):
    with opened(storages=3, replication=1) as store:
        shop.create(store)
        statements = [each for each in islice(shop.changes(1), 40) if "BEGIN" not in each]
        writer = threading.Thread(target=apply, args=(statements, store.subsession(), oracle))
        writer.start()
        for parameter in ("placement = partitioned", "partition_key = id", "placement = reference"):
            store.sql(f"ALTER TABLE goods SET ({parameter})")
        store.sql("ALTER TABLE orders SET (placement = reference)")
        writer.join()
        shop.await_sharing(store)
        copied.clear()

        assert shop.answers(store, shop.OTHERS[3:]) == shop.answers(oracle, shop.OTHERS[3:])
        assert copied == []
        assert_replicas_equal(store, "orders")


def test_loads_backups_and_recovery(oracle, tmp_path):
    (tmp_path / "notes.csv").write_text("good,body\n" + "".join(f"{n % 60},loaded\n" for n in range(500)))
    with opened(tmp_path / "db", storages=3, replication=1) as store:
        shop.create(store)
        for each in (store, oracle):
            crescando.load_file(each, tmp_path / "notes.csv", "notes")
        shop.await_sharing(store)
        store.cluster.checkpoint()
        apply(islice(shop.changes(2), 20), store, oracle)
        crescando.backup(store, tmp_path / "backup")
    for storages in (3, 2):
        with opened(tmp_path / "db", storages=storages, replication=1) as store:
            assert shop.answers(store) == shop.answers(oracle)
            assert_replicas_equal(store, "notes")
    with opened(storages=2, replication=1) as store:
        crescando.restore(store, tmp_path / "backup")
        shop.await_sharing(store)

        assert shop.answers(store) == shop.answers(oracle)
        assert_replicas_equal(store, "goods")


def test_the_table_api_declares_one():
    with crescando.open(storages=2, replication=1) as store:
        table = store.create_table("t", like={"k": ["a"]}, primary_key="k", partition="reference")
        table.insert({"k": ["a", "b", "c"]}).result()
        shop.await_sharing(store)

        assert store.schemas()["t"].partition == crescando.ReferencePartition()
        assert_replicas_equal(store, "t")


def test_a_placement_that_does_not_fit_is_refused_before_rows_move():
    spec = ClusterSpec(
        routers=1, storages=4, supers=1, replication=1, storage=StorageLimits(memory_bytes=24 << 20)
    )
    with opened(spec=spec) as store:
        store.sql("CREATE TABLE t (id int PRIMARY KEY, body text)")
        for first in range(0, 32_000, 2_000):
            series = f"generate_series({first}, {first + 1_999}) g"
            store.sql(f"INSERT INTO t SELECT g, repeat(md5(g::text), 30) FROM {series}")
        shop.until(lambda: min(shop.counted(store, "memory_bytes").values()) > 6 << 20)

        with pytest.raises(MemoryFullError, match=r"reference table 't' needs .* has room for"):
            store.sql("ALTER TABLE t SET (placement = reference)")
        store.sql("ALTER TABLE t ADD tenant int")
        with pytest.raises(MemoryFullError, match=r"partitioned by tenant, needs .* has room for"):
            store.sql("ALTER TABLE t SET (partition_key = tenant)")
        with pytest.raises(CrescandoError, match=r"would receive .* has room for"):
            store.cluster.replicate(4).result(60)
        assert sum(shop.counted(store, "rows").values()) == store.table("t").count() == 32_000


@pytest.mark.parametrize(
    ("statement", "message"),
    [
        ("CREATE TABLE u (a int) WITH (placement = everywhere)", "placement 'everywhere'"),
        ("CREATE TABLE u (a int) WITH (placement = reference, partition_key = a)", "with a partition key"),
        ("CREATE TABLE u (a int) WITH (partition_key = b)", "'b'|\"b\""),
        ("ALTER TABLE t SET (placement = )", "syntax error"),
    ],
)
def test_bad_parameters(statement, message):
    with crescando.open() as store:
        store.sql("CREATE TABLE t (a int PRIMARY KEY, b int)")
        with pytest.raises(CrescandoError, match=message):
            store.sql(statement)


@full_only
def test_an_unchanged_table_is_not_copied_again_for_other_replicas(oracle, copied):
    query = [shop.OTHERS[3]]
    with opened(storages=4, replication=3) as store:
        shop.create(store)
        for _ in range(2):
            for _ in range(20):
                assert shop.answers(store, query) == shop.answers(oracle, query)
            apply([["UPDATE orders SET region = 1 WHERE id = 3"]], store, oracle)

    assert 2 <= copied.count("orders") <= 12


def test_a_join_that_copies_a_large_table_has_a_warning(monkeypatch):
    monkeypatch.setattr(advice, "WARNED_ROWS", 400)
    with opened(storages=2) as store:
        shop.create(store)
        (warning,) = store.sql(shop.OTHERS[3]).warnings
        store.sql(warning.partition("run: ")[2])
        shop.await_sharing(store)

        assert store.sql(shop.OTHERS[3]).warnings == ()
