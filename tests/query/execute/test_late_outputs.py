"""What the client evaluates after a read has been sorted and limited."""

import pytest

import crescando
from crescando import agg
from crescando.errors import ReadFailedError
from tests.sql.paths import in_storage

BEST = "SELECT id, ? % visits AS share, visits FROM best"


@pytest.fixture(scope="module")
def store():
    with crescando.open(storages=2) as opened:
        opened.sql("CREATE TABLE pages (id int PRIMARY KEY, visits int, price vardecimal)")
        opened.sql("INSERT INTO pages VALUES (1, 200, '20.00'), (2, 50, '20'), (3, 0, '20.0')")
        opened.sql("CREATE VIEW best AS SELECT * FROM pages ORDER BY visits DESC LIMIT 2")
        yield opened


def test_an_output_that_can_fail_stays_one_read(store):
    answer = in_storage(store, BEST, [420])
    assert (answer.names, answer.rows()) == (("id", "share", "visits"), [(1, 20, 200), (2, 20, 50)])
    assert store.sql_nowait(BEST, [70]).result().rows() == [(1, 70, 200), (2, 20, 50)]


def test_an_output_fails_on_a_row_within_the_limit(store):
    query = "SELECT 100 % visits FROM pages ORDER BY id LIMIT ?"
    assert in_storage(store, query, [2]).rows() == [(100,), (0,)]
    with pytest.raises(ReadFailedError, match="division by zero"):
        store.sql(query, [3])


def test_the_extremes_of_groups_tie_by_value(store):
    groups = store.table("pages").aggregate(group_by="id", order_by=["low", "id"], low=agg.min("price"))
    assert [row[0] for row in groups.rows()] == [1, 2, 3]
