"""SQLAlchemy's dialect compliance suite, run by `make test-sqlalchemy`.

The classes below adapt the tests whose assumptions no requirement covers.
"""

import pytest
from sqlalchemy.testing import eq_, suite
from sqlalchemy.testing.suite import *  # noqa: F403


class WindowFunctionTest(suite.WindowFunctionTest):
    @pytest.fixture(autouse=True)
    def _compare_in_any_order(self, request, monkeypatch):
        # These queries have no ORDER BY.
        if request.node.name in ("test_window_range", "test_window_range_numeric"):
            monkeypatch.setattr(suite.test_select, "eq_", lambda rows, expected: eq_(sorted(rows), expected))


class ServerSideCursorsTest(suite.ServerSideCursorsTest):
    def _is_server_side(self, cursor):
        return cursor._may_stream  # The suite knows only the cursors of its own drivers.
