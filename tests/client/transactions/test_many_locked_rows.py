"""FOR UPDATE of more rows than a transaction keeps, and than it sends to the lock manager."""

import pytest

from crescando.client.locks import requester
from crescando.errors import ConflictError, LockNotAvailableError
from tests.client.transactions.test_cluster_locks import blocked, count_requests, pair, pool, stack  # noqa: F401

MANY = requester.TOGETHER_MIN + 100
LOCK_MANY = f"SELECT id FROM a WHERE id <= {MANY}"
LOCK_ONE = "SELECT n FROM a WHERE id = {} FOR UPDATE NOWAIT"


@pytest.fixture(params=["delegated", "central"])
def sessions(request, pair):  # noqa: F811
    """Two clients. If a third transaction keeps a row locked, the manager grants the table's locks."""
    pair[0].sql(f"INSERT INTO a SELECT n, 0 FROM generate_series(4, {MANY + 10}) AS s (n)")
    with pair[1].begin(locks=True) as bystander:
        if request.param == "central":
            bystander.sql(LOCK_ONE.format(MANY + 10))
        yield pair


def is_locked(session, key):
    with session.begin(locks=True) as transaction:
        try:
            transaction.sql(LOCK_ONE.format(key))
        except LockNotAvailableError:
            return True
    return False


@pytest.mark.parametrize("clause", ["FOR UPDATE", "ORDER BY id DESC FOR SHARE", "FOR UPDATE NOWAIT"])
def test_exactly_the_returned_rows_are_locked(sessions, monkeypatch, clause):
    sent = count_requests(sessions[0], monkeypatch)
    with sessions[0].begin(locks=True) as holder:
        assert len(holder.sql(f"{LOCK_MANY} {clause}")) == MANY
        assert sum(len(getattr(item, "locks", ())) for item in sent) < 10
        for session in sessions:
            assert [is_locked(session, key) for key in (1, MANY, MANY + 1)] == [True, True, False]
        holder.sql("UPDATE a SET n = 7 WHERE id = 5")
    assert not is_locked(sessions[1], MANY)
    assert sessions[1].sql("SELECT sum(n) FROM a").rows() == [(7,)]


def test_statement_waits_for_a_holder_and_omits_its_deleted_row(sessions, pool):  # noqa: F811
    deleter, holder = sessions[1].begin(locks=True), sessions[0].begin(locks=True)
    deleter.sql("DELETE FROM a WHERE id = 9000")
    running = blocked(pool, sessions[0], holder, f"{LOCK_MANY} FOR UPDATE")
    deleter.commit()
    assert len(running.result(60)) == MANY - 1
    with sessions[1].begin(locks=True) as inserter:
        inserter.sql("INSERT INTO a VALUES (9000, 1)")
    assert is_locked(sessions[1], 9001)
    holder.commit()


def test_lock_that_another_client_takes_meanwhile_is_respected(pair, pool, monkeypatch):  # noqa: F811
    pair[0].sql(f"INSERT INTO a SELECT n, 0 FROM generate_series(4, {MANY + 10}) AS s (n)")
    rival, holder = pair[1].begin(locks=True), pair[0].begin(locks=True)
    rival.sql(LOCK_ONE.format(MANY + 10))
    parts, original = [], requester.Requester._take_here

    def take_here(self, names, *arguments, **options):
        if not parts:
            rival.sql("UPDATE a SET n = 3 WHERE id = 77")
        parts.append(names)
        return original(self, names, *arguments, **options)

    monkeypatch.setattr(requester.Requester, "_take_here", take_here)
    running = blocked(pool, pair[0], holder, f"SELECT n FROM a WHERE id <= {MANY} FOR UPDATE")
    rival.commit()
    assert sum(n for (n,) in running.result(60).rows()) == 3
    holder.commit()


@pytest.mark.parametrize("is_undone", [False, True])
def test_commit_validates_the_rows_unless_their_locks_were_rolled_back(sessions, is_undone):
    holder = sessions[0].begin(locks=True)
    holder.sql("UPDATE b SET n = 1 WHERE id = 1")
    holder.sql("SAVEPOINT s")
    holder.sql(f"{LOCK_MANY} FOR UPDATE")
    if is_undone:
        holder.sql("ROLLBACK TO s")
        assert not is_locked(sessions[1], 123)
    with sessions[1].begin() as without_locks:
        without_locks.sql("UPDATE a SET n = 1 WHERE id = 123")
    if is_undone:
        holder.commit()
    else:
        with pytest.raises(ConflictError):
            holder.commit()


def test_large_write_of_the_locked_rows_commits(sessions):
    with sessions[0].begin(locks=True) as holder:
        for _ in range(2):
            holder.sql(f"{LOCK_MANY} FOR UPDATE")
            holder.sql("UPDATE a SET n = n + 1 WHERE id <= 15000")
        assert is_locked(sessions[1], MANY)
    assert sessions[1].sql("SELECT sum(n) FROM a").rows() == [(30_000,)]


@pytest.mark.parametrize("is_undone", [False, True])
@pytest.mark.parametrize(
    ("statement", "rival"),
    [
        ("SELECT id FROM u WHERE id = 5 FOR UPDATE", "UPDATE u SET n = 9 WHERE id = 5"),
        (f"SELECT id FROM u WHERE id <= {MANY} FOR UPDATE", "UPDATE u SET n = 9 WHERE id = 5"),
        ("INSERT INTO u VALUES (-1, -7, 0)", "INSERT INTO u VALUES (-2, -7, 0)"),
    ],
)
def test_checks_follow_a_new_version_of_the_table_and_end_with_their_locks(pair, statement, rival, is_undone):  # noqa: F811
    own, other = pair
    own.sql("CREATE TABLE u (id INT PRIMARY KEY, code INT UNIQUE, n INT)")
    own.sql("INSERT INTO u SELECT n, n, 0 FROM generate_series(1, 40000) AS s (n)")
    holder = own.begin(locks=True)
    holder.sql("SAVEPOINT s")
    holder.sql(statement)
    with other.begin(locks=True) as large:
        large.sql("UPDATE u SET n = n + 1 WHERE id > 21000")
    holder.sql("UPDATE u SET n = 1 WHERE id = 20500")
    if is_undone:
        holder.sql("ROLLBACK TO s")
    with other.begin() as without_locks:
        without_locks.sql(rival)
    holder.sql("UPDATE u SET n = 1 WHERE id = 20600")
    if is_undone:
        holder.commit()
    else:
        with pytest.raises(ConflictError):
            holder.commit()
