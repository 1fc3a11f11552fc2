"""A change of a large catalog visits only what it concerns, with the same result as if it had visited all."""

import shutil
from contextlib import suppress
from random import Random

import pytest

import crescando
from crescando.errors import CrescandoError
from crescando.routing import catalog_index
from crescando.routing.base import Refusal
from crescando.routing.catalog import Catalog
from tests.scale import scaled

STATEMENTS = (
    "CREATE TABLE {} (id SERIAL PRIMARY KEY)",
    "CREATE TABLE {} (id INT PRIMARY KEY, other INT REFERENCES {})",
    "CREATE TABLE {} (id SERIAL PRIMARY KEY, a INT REFERENCES {}, b INT UNIQUE REFERENCES {})",
    "CREATE TABLE {}_id_seq (id INT)",
    "CREATE VIEW {} AS SELECT id FROM {}",
    "INSERT INTO {} DEFAULT VALUES",
    "ALTER TABLE {} ADD COLUMN added INT",
    "ALTER TABLE {} RENAME TO {}",
    "DROP TABLE {}",
    "DROP TABLE {}",
    "CREATE TABLE {} (id INT DEFAULT nextval('{}_id_seq'))",
)


def outcome(function, *arguments):
    try:
        return function(*arguments)
    except Refusal as refusal:
        return refusal.reason


def run_ddl(path, seed, monkeypatch):
    """Return for each creation and each drop whether the whole catalog gives the same result."""
    random, with_table, agreements = Random(seed), Catalog._with_table, []

    def compared(catalog, new, sender):
        whole = outcome(catalog._changed, [*catalog.tables, new], sender)
        agreements.append(outcome(with_table, catalog, new, sender) == whole)
        return catalog._changed([*catalog.tables, new], sender)

    def compared_drop(catalog, table_id, version):
        if (after := without_table(catalog, table_id, version)) is not None:
            others = [each for each in catalog.tables if each.id != table_id]
            agreements.append(after == outcome(catalog._changed, others, None))

    without_table = Catalog._without_lone_table
    monkeypatch.setattr(Catalog, "_with_table", compared)
    monkeypatch.setattr(Catalog, "_without_lone_table", compared_drop)
    names = [f"{prefix}t{number}" for prefix in ("", "s.") for number in range(25)]
    with crescando.open(path / "live") as store:
        store.sql("CREATE SCHEMA s")
        for number in range(catalog_index.INDEXED_TABLES):
            store.sql(f"CREATE TABLE filler{number} (id INT)")
        for _ in range(300):
            with suppress(CrescandoError):
                store.sql(random.choice(STATEMENTS).format(*random.choices(names, k=3)))
        live = store.cluster.config().catalog
        assert list(store._dispatcher.backend.catalog.refresh().result().values()) == list(live.tables)
        shutil.copytree(path / "live", path / "crashed")
    with crescando.open(path / "crashed") as store:
        replayed = store.cluster.config().catalog
        assert (replayed.tables, replayed.next_columns) == (live.tables, live.next_columns)
        assert [each[:3] for each in replayed.counters] == [each[:3] for each in live.counters]
    return agreements


@pytest.mark.parametrize("seed", range(scaled(2, 20)))
def test_random_ddl_gives_the_same_catalog_and_replays(tmp_path, seed, monkeypatch):
    assert all(run_ddl(tmp_path, seed, monkeypatch))


def test_an_overlooked_dependency_is_detected(tmp_path, monkeypatch):
    monkeypatch.setattr("crescando.routing.catalog.concerned_by", lambda *_: [])
    assert not all(run_ddl(tmp_path, 0, monkeypatch))


def test_an_overlooked_dependent_is_detected(tmp_path, monkeypatch):
    monkeypatch.setattr("crescando.routing.catalog.stands_alone", lambda *_: True)
    assert not all(run_ddl(tmp_path, 0, monkeypatch))


def test_the_digest_depends_only_on_the_tables():
    with crescando.open() as store:
        for number in range(catalog_index.INDEXED_TABLES + 2):
            store.sql(f"CREATE TABLE t{number} (id INT)")
        tables = store.cluster.config().tables
    digests = [catalog_index.digest_of(each) for each in (tables, tables[1:], tables[:-1]) * 2]
    assert digests[:3] == digests[3:]
    assert len(set(digests)) == 3


def test_a_creation_logs_as_much_in_a_large_catalog(tmp_path):
    sizes = []
    with crescando.open(tmp_path) as store:
        (log,) = tmp_path.rglob("log-*")
        for number in range(200):
            before = log.stat().st_size
            store.sql(f"CREATE TABLE t{number} (id INT)")
            sizes.append(log.stat().st_size - before)
    assert sizes[-1] < sizes[0] + 16
