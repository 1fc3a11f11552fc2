"""The recorder repeats itself, and its comparison finds planted changes."""

import json
from copy import deepcopy
from unittest.mock import patch

import pytest

from crescando import Session
from tests.sql import recording


@pytest.fixture(scope="module")
def recorded(tmp_path_factory):
    path = tmp_path_factory.mktemp("recording") / "old.jsonl"
    recording.record(path, ["store"], scale=0.02, sections=["generated", "joins", "malformed"])
    return path


@pytest.mark.real_thresholds
def test_a_replay_differs_only_after_a_planted_bug(recorded, tmp_path, capsys):
    def replayed():
        recording.main(["record", str(tmp_path / "new.jsonl"), "--replay", str(recorded)])
        return recording.main(["compare", str(recorded), str(tmp_path / "new.jsonl")])

    def wrong(session, text, params=()):
        return right(session, text.replace(" IS NULL", " IS NOT NULL").replace(" = ", " <> "), params)

    assert replayed() == 0
    right = Session.sql
    with patch.object(Session, "sql", wrong):
        assert replayed() == 1
    assert "== rows: " in capsys.readouterr().out


@pytest.mark.parametrize(
    ("key", "value", "change"),
    [
        ("rows", [["int 77"]], "rows"),
        ("types", ["bytes"], "types"),
        ("error", "PlantedError", "error code"),
        ("position", 9999, "position"),
        ("message", "planted", "message only"),
        ("path", "planted", "path"),
        ("shapes", ["planted"], "shapes"),
        ("sql", "planted", "only in one recording"),
    ],
)
def test_changes_are_grouped(recorded, key, value, change):
    old = recording.read(recorded)
    new = deepcopy(old)
    next(line for line in new if key in line)[key] = value
    assert list(recording.compare(old, new)) == [change]


def test_paths_and_shapes_are_recorded(recorded):
    lines = [line for line in recording.read(recorded) if "rows" in line]
    assert {line["path"] for line in lines} == {"scan", "shared join", "interpreter"}
    assert "read t where=" in json.dumps([line["shapes"] for line in lines])
