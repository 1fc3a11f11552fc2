"""Nodes of tests scan with NumPy's kernels: nobody compiles for a cluster that lives for seconds."""

import signal
from collections.abc import Iterator

import pytest

from crescando.compute.warming import VARIABLE


@pytest.fixture(autouse=True, scope="module")
def plain_kernels() -> Iterator[None]:
    with pytest.MonkeyPatch.context() as patch:
        patch.setenv(VARIABLE, "numpy")
        yield


@pytest.fixture(autouse=True)
def signal_handlers():
    """Restore the handlers that an in-process node installs, so that Ctrl-C still stops pytest."""
    handlers = {number: signal.getsignal(number) for number in (signal.SIGINT, signal.SIGTERM)}
    yield
    for number, handler in handlers.items():
        signal.signal(number, handler)
