"""Copy the groups of a scan out of its frame, and into that of another execution."""

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.distinct import factorise
from crescando.compute.kernels import program_format as ops
from crescando.engine.scan.programs.scans import ProgramScan

_DISTINCT_FACTOR = 3
"""Removing duplicates from a list takes up to this many times its memory."""

_SPARE_WORDS = 1 << 13
"""Room for further groups, which usually saves a second copy."""


class SavedGroups:
    """The results of a scan that has ended. They never change, and the kernel rebuilds their map."""

    __slots__ = ("_key_bounds", "_n_groups", "_n_rows", "_regions", "n_words")

    def __init__(self, scan: ProgramScan) -> None:
        frame, output = scan.frame, scan.code.output
        self._n_groups, self._n_rows = frame.item(ops.N_GROUPS), frame.item(ops.N_NUMBERED)
        self._key_bounds = frame[ops.KEYS : ops.KEYS + ops.KEY_WORDS * output.n_keys].copy()
        regions: dict[int, tuple[I64, int]] = {ops.GROUPS: (scan.region(ops.GROUPS), 0)}
        for listed in range(ops.LISTS, output.n_regions, 2):
            # The aggregates that can be kept ignore duplicates in their lists.
            pairs = scan.region(listed).reshape(-1, 2)
            scan.binding.charge(_DISTINCT_FACTOR * pairs.nbytes)
            regions[listed] = pairs[factorise([pairs[:, 0], pairs[:, 1]])[0]].reshape(-1), 0
            if extent := scan.extent(listed + 1):
                bitmaps = scan.region(listed + 1).reshape(extent, -1)[: self._n_groups]
                regions[listed + 1] = bitmaps.reshape(-1), len(bitmaps)
        self.n_words = sum([len(words) for words, _ in regions.values()])
        scan.binding.charge(8 * self.n_words)
        self._regions = [(number, x.copy(), extent) for number, (x, extent) in regions.items() if len(x)]

    def restore(self, scan: ProgramScan) -> ProgramScan:
        """Copy the groups into a scan that has not started, and return that scan."""
        frame = scan.frame
        frame[ops.N_GROUPS], frame[ops.N_NUMBERED] = self._n_groups, self._n_rows
        frame[ops.KEYS : ops.KEYS + len(self._key_bounds)] = self._key_bounds
        scan.binding.charge(8 * self.n_words)
        for number, words, extent in self._regions:
            region = scan.binding.resources.buffers.take(len(words) + _SPARE_WORDS)
            region[: len(words)] = words
            scan.set_region(number, region, len(words), extent)
        return scan
