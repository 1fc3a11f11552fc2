"""A Config travels as its difference from one that the client has."""

import random

import pytest

import crescando
from crescando.certificates import Authority
from crescando.roles.client.reads.config_cache import ConfigCache
from crescando.routing.ecast import config_history
from crescando.routing.ecast.config_history import KEPT, ConfigHistory, difference, patched


def edited(rng, data, n_edits):
    for _ in range(n_edits):
        at = rng.randrange(len(data) + 1)
        data = data[:at] + rng.randbytes(rng.choice([0, 1, 200])) + data[at + rng.choice([0, 1, 3000]) :]
    return data


@pytest.mark.parametrize("seed", range(20))
def test_difference_restores_the_bytes_and_is_short(seed):
    rng = random.Random(seed)
    columns = rng.randbytes(300)
    base = b"".join(b"table %d" % n + columns for n in range(1000))
    new = edited(rng, base, 4)
    assert patched(base, changes := difference(base, new)) == new
    assert len(changes) < 2000
    for other in b"", rng.randbytes(50_000), edited(rng, base, 500):
        assert patched(base, difference(base, other)) == other


def test_forgotten_base_is_reported():
    leader, client = ConfigHistory(), ConfigHistory()
    first, *later = (bytes([n]) * 5000 for n in range(KEPT + 2))
    assert client.restored(*leader.shortened(first, client.latest)) == first
    reply = leader.shortened(later[0], known := client.latest)
    assert reply[1] == known
    for each in later:
        client.add(each)
        leader.add(each)
    assert client.restored(*reply) is None
    assert leader.shortened(first, known) == (first, b"")


@pytest.mark.parametrize("kept", [KEPT, 1])
def test_ddl_receives_few_bytes_of_a_large_catalog(tmp_path, monkeypatch, kept):
    completed, sizes = ConfigCache.completed, []

    def measured(cache, state):
        if cache.me.node == "app":
            sizes.append(len(state.config))
        return completed(cache, state)

    monkeypatch.setattr(config_history, "KEPT", kept)
    Authority.create(tmp_path).issue("client/app")
    with crescando.open() as store, crescando.connect(store.serve(tls=tmp_path), tls=tmp_path) as remote:
        for n in range(200):
            store.sql(f"CREATE TABLE t{n} (id INT PRIMARY KEY, name TEXT, created TIMESTAMP)")
        assert len(remote.tables()) == 200
        monkeypatch.setattr(ConfigCache, "completed", measured)
        remote.sql("ALTER TABLE t100 ADD COLUMN note TEXT")
        store.sql("DROP TABLE t7")
        remote.sql("CREATE TABLE last (id INT PRIMARY KEY)")
        assert 0 < max(sizes) < 1000
        assert remote.schemas() == store.schemas_nowait().result()
