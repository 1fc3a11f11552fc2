"""The table behind ``make soak-NAME``."""

import re
from importlib.util import find_spec
from pathlib import Path

from crescando.testing.runs import WORLDS
from tests.soaks import SOAKS, Soak, main


def test_commands_name_modules_paths_and_worlds_that_exist():
    commands = " ".join(each.command for each in SOAKS.values())
    modules = re.findall(r" -m (\S+)", commands)
    paths = re.findall(r" tests/(\S+)", commands)
    worlds = re.findall(r"--world ([\w-]+)", commands)

    assert all([modules, paths, worlds])
    assert all(map(find_spec, modules))
    assert all((Path(__file__).parent / path).exists() for path in paths)
    assert set(worlds) <= set(WORLDS)


def test_command_receives_the_seeds_and_sets_the_exit_status(monkeypatch):
    monkeypatch.setitem(SOAKS, "failing", Soak("", "exit {seeds}", 3))

    assert main("failing") == 3
    assert main("failing", "4") == 4


def test_bad_arguments_are_refused():
    assert "soak-order" in main("ordre")
    assert "positive integer" in main("order", "many")
    assert "fixed size" in main("engine", "3")
