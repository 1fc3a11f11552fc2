"""A large insert that fails returns its identity values."""

from contextlib import nullcontext

import pytest

import crescando
from crescando.client.transactions import write_paths
from crescando.errors import ConstraintError

N_ROWS = 200
INSERT = f"INSERT INTO codes (code) SELECT {{}} FROM generate_series(1, {N_ROWS}) s (i)"


@pytest.fixture
def store():
    with crescando.open() as store:
        store.sql("CREATE TABLE codes (id SERIAL PRIMARY KEY, code INT UNIQUE CHECK (code > 0))")
        yield store


@pytest.mark.parametrize("locks", [False, True])
@pytest.mark.parametrize("way", ["request", "buffered", "staged"])
def test_the_corrected_import_receives_the_values(store, monkeypatch, way, locks):
    monkeypatch.setattr(write_paths, "INSERTED_ROWS", 10 if way == "staged" else N_ROWS)
    store.locking.is_default = locks
    with nullcontext(store) if way == "request" else store.begin() as writer:
        for code in ("1", "2 - i"):
            with pytest.raises(ConstraintError):
                writer.sql(INSERT.format(code))
        writer.sql(INSERT.format("i"))
    store.sql("INSERT INTO codes (code) VALUES (1000)")
    assert store.sql("SELECT id FROM codes ORDER BY code").rows() == [(1 + n,) for n in range(N_ROWS + 1)]


def test_a_rollback_returns_no_value(store):
    transaction = store.begin()
    transaction.sql(INSERT.format("i"))
    transaction.rollback()
    assert store.sql("INSERT INTO codes (code) VALUES (1) RETURNING id").returned.rows() == [(N_ROWS + 1,)]


def test_pipelined_inserts_keep_their_order_around_a_failure(store):
    table, codes = store.table("codes"), list(range(1, 2 * N_ROWS + 1))
    parts = [1] * N_ROWS, codes[:N_ROWS], codes[N_ROWS:]
    failing, *others = [table.insert({"code": each}) for each in parts]
    with pytest.raises(ConstraintError):
        failing.result()
    assert [each.result().affected for each in others] == [N_ROWS, N_ROWS]
    assert store.sql("SELECT code FROM codes ORDER BY id").rows() == [(each,) for each in codes]
