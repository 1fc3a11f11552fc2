"""Keeps the loading of kernels out of measurements."""

from crescando.compute.warming import warm_kernels


def wait_for_kernels() -> None:
    """Keep the loading of kernels out of the measurements."""
    if warming := warm_kernels():
        warming.join()
