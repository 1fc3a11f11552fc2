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
    for each in shared_store.schemas().values():
        if each.defined_type:
            shared_store.sql(f"DROP TYPE {quoted(each.local_name)} CASCADE")
