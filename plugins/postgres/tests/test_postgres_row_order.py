"""COPY and the follower keep the order of the rows; see the engine's test of the same name."""

import psycopg
from crescando_postgres import ServerThread
from crescando_postgres.follow import Follower

import crescando
from tests.cluster.nodes.clusters import until
from tests.engine.storage.test_row_order import N_ROWS, create, is_ordered, small_units  # noqa: F401

INSERT = "INSERT INTO t SELECT n * 2654435761 % 4294967296, n FROM generate_series({}, {}) n"


def test_copy():
    with crescando.open(storages=2, atomic_statements=True) as store, ServerThread(store) as server:
        create(store)
        with (
            psycopg.connect(server.conninfo, autocommit=True) as db,
            db.cursor().copy("COPY t (id, n) FROM STDIN") as copy,
        ):
            copy.write("".join(f"{n * 2_654_435_761 % 2**32}\t{n}\n" for n in range(N_ROWS)))

        assert is_ordered(store, 2)


def test_the_first_copy_and_the_changes_of_a_follower(source):
    source.execute("CREATE TABLE t (id bigint PRIMARY KEY, n bigint); CREATE PUBLICATION p FOR TABLE t")
    source.execute(INSERT.format(0, 19_999))
    with crescando.open() as store, Follower(store, source.url, "p") as follower:
        follower.wait(90)
        source.execute(f"UPDATE t SET n = n WHERE n = 5; {INSERT.format(20_000, N_ROWS - 1)}")
        until(lambda: store.table("t").count() == N_ROWS, "the changes")

        assert is_ordered(store)
