"""A mirror's tables equal a model after every flush, and do not change in between."""

from collections import Counter

import pytest
from crescando_postgres.mirror import Mirror, RawRow
from crescando_postgres.mirror.changes import KeyedChanges
from postgres_mirror_source import Source, convert, stored

import crescando
from tests.scale import quick_cases, scaled


def compare(seed: int, storages: int, bytes_max: int | None) -> None:
    with (
        crescando.open(storages=storages) as store,
        Mirror(store, "m", convert, bytes_max=bytes_max) as mirror,
    ):
        source, flushed = Source(seed, mirror), dict[str, Counter[RawRow]]()
        for position in range(1, 16):
            for _ in range((3, 120, 30)[position % 3]):
                source.change()
            assert {name: stored(store, name) for name in store.tables()} == flushed
            mirror.flush(position)
            flushed = {name: Counter(rows) for name, rows in source.rows.items()}
            assert {name: stored(store, name) for name in store.tables()} == flushed
        assert not store._dispatcher.backend.catalog.stored.drafts


@quick_cases("1-*", "2-*")
@pytest.mark.parametrize(("seed", "storages", "bytes_max"), [(1, 1, None), (2, 1, 3000), (3, 3, 6000)])
def test_random_changes(seed: int, storages: int, bytes_max: int | None) -> None:
    for offset in range(scaled(1, 6)):
        compare(seed + 10 * offset, storages, bytes_max)


def test_the_model_finds_lost_values_of_a_changed_key(monkeypatch: pytest.MonkeyPatch) -> None:
    update = KeyedChanges.update

    def forgetful(self: KeyedChanges, old: RawRow | None, new: RawRow) -> None:
        update(self, old, new)
        self.origins.clear()

    monkeypatch.setattr(KeyedChanges, "update", forgetful)
    with pytest.raises(AssertionError):
        compare(1, 1, None)
