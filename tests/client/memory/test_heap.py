"""The process can return its free heap."""

import platform
from pathlib import Path

import pytest

from crescando.client.memory import heap


def resident_kib():
    return int(Path("/proc/self/status").read_text().partition("VmRSS:")[2].split()[0])


@pytest.mark.skipif(platform.libc_ver()[0] != "glibc", reason="needs glibc")
def test_free_pages_between_live_blocks_are_returned():
    blocks = [b"x" * (60_000 + n) for n in range(2_000)]
    del blocks[::2]
    before = resident_kib()

    heap.trim()

    assert resident_kib() < before - 30_000
