"""The dbapi-compliance suite, with the two tests that it leaves to each driver."""

import dbapi20
import pytest

from crescando import dbapi


class TestCompliance(dbapi20.DatabaseAPI20Test):
    driver = dbapi

    @pytest.fixture(autouse=True)
    def _database(self, store):
        self.connect_args = (store,)

    def test_nextset(self):
        with self._connect() as connection:
            assert not hasattr(connection.cursor(), "nextset")

    def test_setoutputsize(self):
        with self._connect() as connection:
            cursor = connection.cursor()
            cursor.setoutputsize(2, 0)
            assert cursor.execute("SELECT 'longer'").fetchall() == [("longer",)]
