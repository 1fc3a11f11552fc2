"""Fixtures for the tests of the demo."""

import gc

import pytest


@pytest.fixture(autouse=True)
def _stay_frozen(monkeypatch):
    """The runner collects garbage three times, and would traverse the worker's whole heap each time."""
    monkeypatch.setattr(gc, "unfreeze", lambda: None)
