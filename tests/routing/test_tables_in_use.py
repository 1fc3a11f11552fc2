"""Snapshots and transactions follow a routing plug-in's choices."""

import pytest
from msgspec.structs import replace

import crescando
from crescando.errors import PluginRefusedError
from crescando.routing import BaseConfig, Refusal


class Rules(BaseConfig, frozen=True):
    frozen: frozenset[str] = frozenset()
    resting: frozenset[str] = frozenset()

    def destset(self, access):
        if access.kind == "write" and access.table in self.frozen:
            raise Refusal(f"table {access.table!r} is read-only")
        if access.kind == "create" and access.table == "apart":
            return access.nodes[:1]
        chosen = [node for node in access.nodes if access.kind != "read" or node not in self.resting]
        return chosen or access.nodes

    def apply(self, command):
        return replace(self, **{command.name: frozenset(command.arguments)})


@pytest.fixture(scope="module")
def store():
    with crescando.open(storages=2, routing=Rules, timeout_s=120) as opened:
        opened.sql("CREATE TABLE lands (code text PRIMARY KEY)")
        opened.sql("CREATE TABLE towns (id int PRIMARY KEY, land text REFERENCES lands)")
        opened.sql("CREATE TABLE apart (id int PRIMARY KEY)")
        opened.sql("INSERT INTO lands VALUES ('no'), ('se')")
        opened.cluster.command("frozen", "lands")
        yield opened


def scanned(store, node):
    counters = store.cluster.statistics()
    return sum(each["rows_scanned"] for name, each in counters.items() if name.startswith(f"storage/{node}"))


@pytest.mark.parametrize(("resting", "serving"), [("s1", "s2"), ("s2", "s1")])
def test_snapshots_and_pins_are_read_where_the_plugin_sends_reads(store, resting, serving):
    store.cluster.command("resting", resting)
    query = "SELECT max(code) FROM lands"
    before, served = scanned(store, resting), scanned(store, serving)
    for _ in range(6):
        assert store.run_transaction(lambda tx: tx.sql(query).rows(), read_only=True) == [("se",)]
        with store.pin("lands") as pinned:
            assert pinned.sql(query).rows() == [("se",)]
            owners = {tuple(each.node for each in part.owners) for part in pinned.parts("lands", 4)}
            assert owners == {(serving, resting)}
    assert scanned(store, resting) == before
    assert scanned(store, serving) > served


@pytest.mark.parametrize("locks", [False, True])
def test_a_transaction_reads_and_references_a_read_only_table(store, locks):
    def copy(transaction):
        transaction.sql("DELETE FROM towns")
        return transaction.sql("INSERT INTO towns SELECT 1, max(code) FROM lands").affected

    assert store.run_transaction(copy, locks=locks) == 1
    assert store.sql("INSERT INTO towns VALUES (2, 'no')").affected == 1
    assert store.sql("UPDATE towns SET land = 'no' WHERE id = 1").affected == 1
    with pytest.raises(crescando.errors.CrescandoError, match="foreign key"):
        store.sql("INSERT INTO towns VALUES (3, 'dk')")
    assert store.sql("SELECT * FROM towns ORDER BY id").rows() == [(1, "no"), (2, "no")]


def test_a_transaction_still_cannot_write_it(store):
    def write_both(transaction):
        transaction.sql("INSERT INTO towns VALUES (9, NULL)")
        transaction.sql("INSERT INTO lands VALUES ('dk')")

    with pytest.raises(PluginRefusedError, match="read-only"):
        store.run_transaction(write_both)
    assert store.sql("SELECT id FROM towns WHERE id = 9").rows() == []


def test_a_transaction_reads_it_from_other_nodes(store):
    store.run_transaction(lambda tx: tx.sql("INSERT INTO apart SELECT count(*) FROM lands"))
    assert store.sql("SELECT id FROM apart").rows() == [(2,)]
