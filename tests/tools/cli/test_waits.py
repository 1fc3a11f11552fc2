"""The waits for locks that ``top`` shows."""

from concurrent.futures import ThreadPoolExecutor

import pytest

import crescando
from crescando.tools.cli.waits import format_waits
from tests.cluster.test_large_writes import eventually


@pytest.fixture
def store():
    with crescando.open() as opened:
        opened.sql("CREATE TABLE jobs (id int PRIMARY KEY, n int)")
        opened.sql("INSERT INTO jobs VALUES (1, 0)")
        yield opened


def lines(store):
    return [" ".join(each.split()) for each in format_waits(store).splitlines()[1:]]


def update(client):
    with client.begin(locks=True) as transaction:
        transaction.sql("UPDATE jobs SET n = n + 1 WHERE id = 1")


@pytest.mark.parametrize("waiter", ["api", "batch"], ids=["two clients", "one client"])
def test_python_clients_are_shown_by_name(store, waiter):
    clients = {name: store.session(name) for name in ("api", "batch", "operator")}
    with ThreadPoolExecutor(1) as pool, clients["batch"].begin(locks=True) as transaction:
        transaction.sql("UPDATE jobs SET n = 1 WHERE id = 1")
        assert lines(clients["operator"]) == []
        waiting = pool.submit(update, clients[waiter])
        eventually(lambda: lines(clients["operator"]) == [f"{waiter} a row of jobs", "blocked by batch"])
        transaction.commit()
        waiting.result(30)
    assert lines(clients["operator"]) == []
