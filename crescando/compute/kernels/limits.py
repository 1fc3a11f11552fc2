"""NumPy version of the kernel that applies the limits of reads to their matches."""

import numpy as np

from crescando.compute.kernels.base import I64, kernel


@kernel
def within_limits(reads: I64, keys: I64, limits: I64) -> I64:
    """Return the ascending indices of the ``limits[r]`` least keys of each read r, with their ties."""
    counts = np.bincount(reads, minlength=len(limits))
    grouped, ends = keys[reads.argsort(kind="stable")], counts.cumsum()
    bounds = np.full(len(limits), np.iinfo(np.int64).max)
    for read in ((limits > 0) & (limits < counts)).nonzero()[0].tolist():
        rank = limits[read] - 1
        bounds[read] = np.partition(grouped[ends[read] - counts[read] : ends[read]], rank)[rank]
    kept: I64 = (keys <= bounds[reads]).nonzero()[0]
    return kept.compress(limits[reads[kept]] > 0)
