"""The import paths that the manual of 0.8.0 shows lead to the modules that have moved."""

from importlib import import_module

import pytest


@pytest.mark.parametrize(
    ("shown", "moved"),
    [
        ("backups.backup", "cluster.backups.backup"),
        ("engine.functions.registry", "compute.functions.registry"),
        ("protocol.requests", "roles.protocol.requests"),
    ],
)
def test_a_path_of_the_manual_imports_the_moved_module(shown, moved):
    assert import_module(f"crescando.{shown}") is import_module(f"crescando.{moved}")
