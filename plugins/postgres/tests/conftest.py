"""Servers for the tests, on loopback."""

import pytest

import crescando

READ_ONLY_PASSWORD = "only-reading"


def _serve():
    from crescando_postgres.server import ServerThread

    with (
        crescando.open(atomic_statements=True) as store,
        ServerThread(store, read_only_password=READ_ONLY_PASSWORD) as running,
    ):
        running.read_only_conninfo = (
            f"{running.conninfo} user=crescando_readonly password={READ_ONLY_PASSWORD}"
        )
        yield running


@pytest.fixture(scope="module")
def server():
    """A `ServerThread` and its store, shared by the tests of one file."""
    yield from _serve()


@pytest.fixture
def fresh_server():
    """Like `server`, with an empty store for one test."""
    yield from _serve()
