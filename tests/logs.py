"""Capture the log records of the store's threads."""

import pytest

from crescando._logs import flush_logs


class FlushingCapture:
    """A ``caplog`` that first waits for the records that the store's threads have queued."""

    def __init__(self, capture):
        self._capture = capture

    def __getattr__(self, name):
        flush_logs()
        return getattr(self._capture, name)


@pytest.fixture
def caplog(caplog):
    return FlushingCapture(caplog)
