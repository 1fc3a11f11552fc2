"""Servers for the tests, on loopback."""

import os
from contextlib import closing

import pytest
from crescando_postgres import ServerThread

import crescando
from tests.logs import caplog  # noqa: F401

READ_ONLY_PASSWORD = "only-reading"


@pytest.hookimpl(wrapper=True)
def pytest_pycollect_makeitem(obj):
    """Apply ``quick_cases`` and ``quick_cover``; the hook in tests/conftest.py covers only its directory."""
    items = yield
    if os.environ.get("CRESCANDO_TEST_FULL") != "1" and hasattr(obj, "select_quick_cases") and items:
        cases = [item for item in items if not item.get_closest_marker("full")]
        for item in set(cases).difference(obj.select_quick_cases(cases)):
            item.add_marker(pytest.mark.full)
    return items


def pytest_itemcollected(item):
    if not {"source_server", "referee", "site"}.isdisjoint(item.fixturenames):  # These start PostgreSQL.
        item.add_marker(pytest.mark.slow)


def pytest_runtest_setup(item):
    # The repository's tests/conftest.py deselects these, but is not loaded when only this directory runs.
    if item.get_closest_marker("full") and os.environ.get("CRESCANDO_TEST_FULL") != "1":
        pytest.skip("set CRESCANDO_TEST_FULL=1")


def _serve():
    if os.environ.get("CRESCANDO_TEST_PROCESSES") == "1":
        from postgres_workers import command

        with command("--db", ":memory:", CRESCANDO_READONLY_PASSWORD=READ_ONLY_PASSWORD) as running:
            yield _with_read_only_login(running)
        return
    with (
        crescando.open(atomic_statements=True) as store,
        ServerThread(store, read_only_password=READ_ONLY_PASSWORD) as running,
    ):
        yield _with_read_only_login(running)


def _with_read_only_login(running):
    running.read_only_conninfo = f"{running.conninfo} user=crescando_readonly password={READ_ONLY_PASSWORD}"
    return running


@pytest.fixture(scope="module")
def server():
    """A `ServerThread` and its store, shared by the tests of one file."""
    yield from _serve()


@pytest.fixture
def fresh_server():
    """Like `server`, with an empty store for one test."""
    yield from _serve()


@pytest.fixture(scope="session")
def initdb_template():
    from postgres_source import Template

    with closing(Template()) as template:
        yield template


@pytest.fixture(scope="session")
def source_server():
    from postgres_source import SourceServer

    with closing(SourceServer()) as running:
        yield running


@pytest.fixture
def source(source_server):
    """An empty database of a real PostgreSQL with ``wal_level = logical``."""
    with source_server.database() as database:
        yield database


@pytest.fixture
def pair(source, fresh_server, monkeypatch):
    """A source, and a server that follows it from `start`."""
    from crescando_postgres.follow import replication
    from postgres_pair import Pair

    monkeypatch.setattr(replication, "BATCH_S", 0.01)
    found = Pair(source, fresh_server)
    yield found
    found.stop()
