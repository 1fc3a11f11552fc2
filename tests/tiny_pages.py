"""Makes pages a few rows long, so that small results are streamed like large ones.

``python -m pytest -p tests.tiny_pages`` does so for each test that is not marked ``real_pages`` or
``real_thresholds``.
``python -m tests.tiny_pages MODULE [ARGUMENT ...]`` does so for a program, such as a server.
"""

import runpy
import sys
from contextlib import contextmanager, nullcontext
from unittest.mock import patch

import pytest

from crescando.engine import paging

PAGE_ROWS = 3
PAGES_MAX = 40
"""Pages grow with the rows that a read has returned, so that a test with many rows stays short."""


@contextmanager
def tiny_pages(n_rows=PAGE_ROWS):
    """Lower the size of a page in this process."""
    from crescando.engine.scan.bulk.pinned import ScanPinnedRead

    page_rows = ScanPinnedRead._page_rows

    def growing(read, bytes_max):
        n_skipped = getattr(read._found, "first", 0)
        with_growth = n_skipped // PAGES_MAX * 8 if n_skipped > PAGES_MAX * n_rows else 0
        return max(page_rows(read, bytes_max), with_growth)

    with patch.object(paging, "PAGE_ROWS", n_rows), patch.object(ScanPinnedRead, "_page_rows", growing):
        yield


@pytest.fixture(autouse=True)
def with_tiny_pages(request):
    """A file of tests that always need tiny pages imports this fixture."""
    is_exempt = any(map(request.node.get_closest_marker, ["real_pages", "real_thresholds"]))
    with nullcontext() if is_exempt else tiny_pages():
        yield


def main():
    if len(sys.argv) < 2:
        sys.exit(__doc__)
    del sys.argv[0]
    with tiny_pages():
        runpy.run_module(sys.argv[0], run_name="__main__", alter_sys=True)


if __name__ == "__main__":
    main()
