"""The table "Who waits and who fails" of docs/reference/writes.md, for one client and for two."""

from concurrent.futures import ThreadPoolExecutor
from contextlib import ExitStack

import pytest

import crescando
from crescando.client.transactions.write_paths import LARGE_ROWS
from crescando.errors import ConflictError
from tests.cluster.test_large_writes import waits_for_lock

pytestmark = pytest.mark.real_thresholds

BUFFERED = "UPDATE t SET n = n + 1 WHERE id = 1 RETURNING n"
"""Without its result, READ COMMITTED could postpone the update to the commit, and have no conflict."""
STAGED = "UPDATE t SET n = n + 1"


@pytest.fixture(params=["one client", "two clients"])
def sessions(request, tmp_path):
    with ExitStack() as stack:
        store = stack.enter_context(crescando.open(tmp_path))
        store.sql("CREATE TABLE t (id BIGINT PRIMARY KEY, n BIGINT)")
        store.sql(f"INSERT INTO t SELECT i, 0 FROM generate_series(1, {2 * LARGE_ROWS}) AS s (i)")
        if request.param == "one client":
            yield store, store.subsession()
        else:
            store.serve()
            yield store, stack.enter_context(crescando.connect(tmp_path))


def write(session, kind):
    statement = "UPDATE t SET n = n + 10 WHERE id = 1"
    if kind == "statement":
        session.sql(statement)
    else:
        with session.begin(locks=kind == "locks") as transaction:
            transaction.sql(statement)


@pytest.mark.parametrize(
    ("first", "has_locks", "second", "outcome"),
    [
        (BUFFERED, True, "locks", "waits"),
        (BUFFERED, True, "statement", "proceeds"),
        (BUFFERED, False, "locks", "proceeds"),
        (BUFFERED, False, "statement", "proceeds"),
        (STAGED, True, "locks", "waits"),
        (STAGED, False, "locks", "waits"),
        (STAGED, True, "statement", "waits"),
        (STAGED, False, "statement", "waits"),
        (STAGED, True, "transaction", "conflicts"),
    ],
)
def test_a_second_writer_of_a_row(sessions, first, has_locks, second, outcome):
    store, other = sessions
    with ThreadPoolExecutor(1) as pool:
        holder = store.begin(locks=has_locks)
        holder.sql(first)

        written = pool.submit(write, other, second)

        assert waits_for_lock(store, written) == (outcome == "waits")
        if outcome == "proceeds":
            with pytest.raises(ConflictError):
                holder.commit()
        else:
            holder.commit()
        assert isinstance(written.exception(60), ConflictError) == (outcome == "conflicts")
    expected = {"waits": 11, "proceeds": 10, "conflicts": 1}[outcome]
    assert store.sql("SELECT n FROM t WHERE id = 1").rows() == [(expected,)]
