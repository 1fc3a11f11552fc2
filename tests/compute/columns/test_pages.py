"""Large arrays work where the platform lacks or refuses a memory mapping feature."""

import errno
import mmap
from types import SimpleNamespace

import numpy as np
import pytest

from crescando.compute.columns import pages


def refuse(*args, **options):
    raise OSError(errno.EINVAL, "Invalid argument")


class WithoutAdvice(bytearray):
    def __init__(self, descriptor, length, access):
        super().__init__(length)


class RefusingAdvice(WithoutAdvice):
    madvise = refuse


@pytest.mark.parametrize("flags", [{}, {"MADV_HUGEPAGE": 14}])
@pytest.mark.parametrize("mapping", [WithoutAdvice, RefusingAdvice, refuse])
def test_array_is_usable(monkeypatch, mapping, flags):
    monkeypatch.setattr(pages, "mmap", SimpleNamespace(mmap=mapping, ACCESS_COPY=mmap.ACCESS_COPY, **flags))
    n = 1 << 21
    array = pages.allocate_array(n, np.dtype(np.int64), n)
    array[:] = 3
    assert array.sum() == 3 * n


@pytest.mark.parametrize(("available", "expected"), [(1 << 40, 6 << 30), (5 << 30, 17 << 28)])
def test_a_large_array_reserves_little_more_than_it_needs(monkeypatch, available, expected):
    granted = []

    def allocate(n, dtype, n_expected):
        if n > available:
            raise MemoryError
        granted.append(n)
        return np.zeros(3, dtype)

    monkeypatch.setattr(pages, "allocate_array", allocate)
    assert pages.with_capacity(np.ones(3, np.uint8), 2, 4 << 30).tolist() == [1, 1, 0]
    assert granted == [expected]
