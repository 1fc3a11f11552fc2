"""Capture the log records of the store's threads."""

import logging

import pytest

from crescando.common.logs import flush_logs

FORMATTER = logging.Formatter("%(levelname)-8s %(name)s:%(filename)s:%(lineno)d %(message)s")


class FlushingCapture:
    """A ``caplog`` that first waits for the records that the store's threads have queued."""

    def __init__(self, capture):
        self._capture = capture

    @property
    def text(self):
        # pytest adds its handler to PySpark's loggers too, and those replace its formatter for good.
        return "".join(FORMATTER.format(record) + "\n" for record in self.records)

    def __getattr__(self, name):
        flush_logs()
        return getattr(self._capture, name)


@pytest.fixture
def caplog(caplog):
    return FlushingCapture(caplog)
