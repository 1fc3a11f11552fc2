"""Fixtures that run a test on both sets of kernels."""

from collections.abc import Iterator

import pytest

from tests.compute.compiled import HAS_COMPILED_KERNELS, using


@pytest.fixture(params=["numpy", "numba"])
def kernel_set(request: pytest.FixtureRequest) -> Iterator[str]:
    """Run a test once on each set of kernels."""
    with using(request.param) as name:
        yield name


@pytest.fixture
def kernels_in_turn(chunk: int) -> Iterator[str]:
    """Run every other chunk of a long test on the compiled kernels, where there are any."""
    with using("numba" if chunk % 2 and HAS_COMPILED_KERNELS else "numpy") as name:
        yield name
