"""A small write polls no idle subsystem, and takes one turn of an embedded storage process."""

import pytest

import crescando
from crescando.roles.client.core import Client
from crescando.roles.storage.core import Storage

N = 300


def count_calls(monkeypatch, owner, name):
    calls, method = [], getattr(owner, name)

    def counted(*arguments):
        calls.append(None)
        return method(*arguments)

    monkeypatch.setattr(owner, name, counted)
    return calls


@pytest.mark.parametrize("is_durable", [False, True])
def test_updates_by_key_skip_the_side_work(monkeypatch, tmp_path, is_durable):
    with crescando.open(tmp_path / "db", sync="os") if is_durable else crescando.open() as store:
        table = store.create_table("t", like={"k": [1], "v": [1]}, primary_key="k")
        table.insert({"k": range(N), "v": [0] * N}).result()
        table.update("k = ?", "v = v + 1", (0,)).result()
        turns = count_calls(monkeypatch, Storage, "flush")
        side_work = [count_calls(monkeypatch, owner, "_end_side_work") for owner in (Storage, Client)]

        for key in range(N):
            assert table.update("k = ?", "v = v + 1", (key,)).result().affected == 1

        # Heartbeats and memory measurements add turns at a fixed rate.
        assert N <= len(turns) < 1.8 * N
        assert max(map(len, side_work)) < N / 2
