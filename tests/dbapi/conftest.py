import pytest

import crescando
from crescando.catalog.constraints import quoted

collect_ignore = ["suite"]


@pytest.fixture(scope="module")
def shared_store():
    with crescando.open(timeout_s=120) as store:
        yield store


@pytest.fixture
def store(shared_store):
    yield shared_store
    if names := shared_store.tables():
        shared_store.sql(f"DROP TABLE {', '.join(map(quoted, names))} CASCADE")
