"""Matches that a scan keeps for the replay: as many as there is room for, with the same outcome."""

from typing import Any

import pytest

from crescando.engine.scan.write import matches as found
from crescando.engine.scan.write import replay as order
from crescando.engine.scan.write.matches import DirtyMatches
from tests.engine.differential import Play, Shares
from tests.scale import full_only, quick_cases, scaled

pytestmark = pytest.mark.differential


def play(first: int, n_seeds: int) -> None:
    shares = Shares()
    for seed in range(first, first + n_seeds):
        game = Play(seed, plain=seed % 2 == 0, others=(1,))
        for _ in range(6):
            game.next_batch(shares, 9)
        game.close()


@quick_cases(every=3)
@pytest.mark.parametrize("room", [0, 3, 40])
def test_no_room_and_little_room_equal_the_oracle(room: int, monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(found, "PAIRS_KEPT", room)
    play(820_000, scaled(2, 8))


@full_only
def test_small_windows_equal_the_oracle(monkeypatch: pytest.MonkeyPatch) -> None:
    monkeypatch.setattr(order, "WINDOW_PAIRS", 3)
    play(821_000, scaled(2, 8))


def test_matches_are_kept_and_a_lost_one_would_be_found(monkeypatch: pytest.MonkeyPatch) -> None:
    put, kept = DirtyMatches._put, []

    def planted(self: Any, index: int, matched: Any) -> None:
        kept.append(len(matched.rows))
        put(self, index, matched.pick(slice(1, None)))

    monkeypatch.setattr(DirtyMatches, "_put", planted)
    with pytest.raises(AssertionError):
        play(822_000, 20)
    assert kept
