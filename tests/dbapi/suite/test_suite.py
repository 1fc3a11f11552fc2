"""SQLAlchemy's dialect compliance suite, run by `make test-sqlalchemy`.

The classes below adapt the tests whose assumptions no requirement covers.
"""

import pytest
from sqlalchemy import event
from sqlalchemy.testing import eq_, suite
from sqlalchemy.testing.suite import *  # noqa: F403


class TrueDivTest(suite.TrueDivTest):
    @pytest.fixture(autouse=True)
    def _skip_wide_decimals(self, request):
        if "numeric_tiny_divisor" in request.node.name or "numeric_38_digit" in request.node.name:
            pytest.skip("a decimal has at most 18 digits")


class WindowFunctionTest(suite.WindowFunctionTest):
    @pytest.fixture(autouse=True)
    def _compare_in_any_order(self, request, monkeypatch):
        # These queries have no ORDER BY.
        if request.node.name in ("test_window_range", "test_window_range_numeric"):
            monkeypatch.setattr(suite.test_select, "eq_", lambda rows, expected: eq_(sorted(rows), expected))


class TableViaSelectTest(suite.TableViaSelectTest):
    @pytest.fixture(autouse=True)
    def _commit_before_drop(self, connection):
        # A transaction cannot drop a table that it has written.
        @event.listens_for(connection, "before_cursor_execute")
        def commit(connection, cursor, statement, *_):
            if statement.lstrip().startswith("DROP"):
                cursor.connection.commit()
