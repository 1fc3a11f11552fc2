import datetime

import pytest
from freezegun import freeze_time

import crescando


@pytest.fixture
def store():
    with crescando.open() as store:
        store.sql("CREATE TABLE invoices (due DATE)")
        yield store


@freeze_time("2030-01-02")
def test_overdue(store):
    store.sql("INSERT INTO invoices VALUES (?)", [datetime.date(2030, 1, 1)])
    assert store.sql("SELECT count(*) FROM invoices WHERE due < current_date").rows() == [(1,)]
