"""The switches for kept results, and the rows that EXPLAIN ANALYZE reports."""

import re
from contextlib import contextmanager

import msgspec
import numpy as np
import pytest

import crescando
from crescando.certificates import Authority
from crescando.client.execution.reuse import shape_without_reuse
from crescando.compute.statement.shape import Aggregate, JoinShape, Kind, Shape
from crescando.engine.scan.programs.reuse import refresh
from crescando.errors import SpecError, StatementError
from tests.compute.compiled import using

N_ROWS = 160_000
GROUPS = "SELECT shop, sum(price * 2) FROM sales WHERE price > 3 GROUP BY shop ORDER BY 1 LIMIT 5"
JOIN = "SELECT city, sum(price) FROM sales JOIN shops s ON s.id = shop WHERE price > 3 GROUP BY 1 ORDER BY 1"
RANKS = "SELECT shop, rank() OVER (ORDER BY max(price + 3)) FROM sales WHERE price > 3 GROUP BY 1 ORDER BY 1"


@pytest.fixture(autouse=True)
def keep_short_scans(monkeypatch):
    monkeypatch.setattr(refresh, "WORK_MIN", 0)
    with using("numba"):
        yield


@contextmanager
def filled(**options):
    with crescando.open(**options) as store:
        store.sql("CREATE TABLE sales (id BIGINT PRIMARY KEY, shop BIGINT, price BIGINT)")
        store.sql("CREATE TABLE shops (id BIGINT PRIMARY KEY, city BIGINT)")
        ids = np.arange(N_ROWS)
        store.table("sales").insert({"id": ids, "shop": ids % 7, "price": ids % 100})
        store.sql_many("INSERT INTO shops VALUES ($1, $2)", [(n, n % 2) for n in range(7)])
        yield store


@pytest.fixture(
    scope="module",
    params=[{}, {"routers": 3}, {"storages": 2}],
    ids=["direct", "log", "partitioned"],
)
def store(request):
    with filled(**request.param) as store:
        yield store


def counter(store, name):
    return sum(each.get(name, 0) for each in store.cluster.statistics().values())


def explained_rows(session, query):
    plan = "\n".join(line for (line,) in session.sql(f"EXPLAIN ANALYZE {query}"))
    found = re.search(r"Rows: (\d+) reused (\d+) scanned", plan.replace(",", ""))
    assert found, plan
    return int(found[1]), int(found[2])


@pytest.mark.parametrize("query", [GROUPS, JOIN, RANKS], ids=["groups", "join", "ranks"])
@pytest.mark.parametrize("level", [None, "REPEATABLE READ"])
def test_a_session_switches_off_reuse_for_itself(store, query, level):
    with store.subsession() as on, store.subsession() as off:
        off.sql("SET crescando.reuse = off")
        for session in (on, off) if level else ():
            session.sql(f"BEGIN ISOLATION LEVEL {level}")
        for _ in range(4):
            expected = on.sql(query).rows()
        n_reused, n_scanned = explained_rows(on, query)
        assert n_reused > n_scanned

        n_reads = counter(store, "reusing_reads")
        for _ in range(2):
            assert off.sql(query).rows() == off.sql_nowait(query).result().rows() == expected
        n_reused, n_scanned = explained_rows(off, query)
        assert (n_reused, counter(store, "reusing_reads")) == (0, n_reads)
        assert n_scanned >= N_ROWS


def test_the_switch_and_the_counts_cross_the_network(tmp_path):
    Authority.create(certs := tmp_path / "certs", cluster="served")
    with filled() as store, crescando.connect(store.serve(tls=certs), tls=certs) as remote:
        for query in GROUPS, JOIN:
            for is_on in True, False:
                remote.reuse = is_on
                for _ in range(3):
                    remote.sql(query)
                assert bool(explained_rows(remote, query)[0]) == is_on


def test_clients_with_their_own_copies_of_a_table_both_reuse(tmp_path):
    Authority.create(certs := tmp_path / "certs", cluster="served")
    with filled(storages=2) as store, crescando.connect(store.serve(tls=certs), tls=certs) as remote:
        for client in (store, remote) * 4:
            client.sql(JOIN)

        for client in store, remote:
            n_reused, n_scanned = explained_rows(client, JOIN)
            assert n_reused > n_scanned


def test_a_store_without_reuse_keeps_nothing():
    with filled(reuse=False) as store:
        for query in (GROUPS, JOIN) * 3:
            assert store.sql(query).rows() == store.sql_nowait(query).result().rows()

        assert counter(store, "rows_reused") == counter(store, "kept_bytes") == 0
    with pytest.raises(SpecError, match="True or False"):
        crescando.open(reuse="off")


def test_set_show_and_reset(store):
    with store.subsession(read_only=True) as session:
        for statement, value in (("SET crescando.reuse TO 'false';", "off"), ("RESET crescando.reuse", "on")):
            session.sql(statement)
            assert session.sql("SHOW crescando.reuse").rows() == [(value,)]
            assert session.reuse == (value == "on")
        assert len(session.describe("SHOW crescando.reuse").columns) == 1
        for rest in ("crescando.reuse = maybe", "crescando.reuse =", "LOCAL crescando.reuse = off"):
            with pytest.raises(StatementError, match=r"crescando\.reuse"):
                session.sql(f"SET {rest}")


def test_the_switch_is_encoded_and_earlier_encodings_are_readable():
    plain = Shape(Kind.READ, 1, 1, aggregates=(Aggregate("count", None, "n"),))
    for shape, n_fields in (plain, 13), (JoinShape(Kind.READ, 1, 1, relation=b"r"), 17):
        encoded = shape_without_reuse(shape).encode()

        assert not Shape.decode(encoded).may_reuse
        assert Shape.decode(msgspec.msgpack.encode(msgspec.msgpack.decode(encoded)[:n_fields])) == shape
