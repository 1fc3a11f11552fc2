import pytest

import crescando


@pytest.fixture(scope="module")
def shared_store():
    with crescando.open(timeout_s=120) as store:
        yield store


@pytest.fixture
def store(shared_store):
    yield shared_store
    for name in shared_store.tables():
        shared_store.drop_table(name)
