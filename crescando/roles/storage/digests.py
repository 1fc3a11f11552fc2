"""A storage process's part in a comparison of replicas (`routing.comparison`)."""

from collections import Counter
from collections.abc import Iterator
from contextlib import suppress
from dataclasses import replace
from typing import TYPE_CHECKING, cast

from msgspec import structs

from crescando.common.lazy import lazy_import
from crescando.engine.base import CapabilityError, EncodedImage, Engine, Image, is_segment_engine
from crescando.levels import LEVEL, level_of
from crescando.roles.storage.bulk.migration_worker import TimeBudget
from crescando.routing.comparison import Comparison, Difference
from crescando.routing.control import RangeDigest, ReportDigests
from crescando.routing.store import StoreConfig
from crescando.types import KeyRange, ProcessId

if TYPE_CHECKING:
    from crescando.engine.row_hashes import U64, hash_columns
else:
    lazy_import(globals(), "crescando.engine.row_hashes", "hash_columns")


class DigestJob:
    """Hashes all rows as of one log position, which is also the seed.

    The scan thread calls `begin` at that position, and `advance` in cycles of maintenance, until there is a
    `report`. A job that `is_superseded` ends early, and the Config ignores its report.
    """

    def __init__(self, me: ProcessId, config: StoreConfig, position: int) -> None:
        self.report: ReportDigests | None = None
        self.is_superseded = False
        self._number, self._seed = config.membership.comparison.number, position
        self.is_rehearsed = level_of(config) < LEVEL
        self._ranges = config.owned_arcs(me)
        self._foreign = tuple(each.id for each in config.tables if not config.stores(me, each.id))
        self._steps: Iterator[None] | None = None

    @property
    def has_begun(self) -> bool:
        return self._steps is not None

    def begin(self, engine: Engine) -> None:
        """Take the snapshots. An engine that cannot takes no part."""
        images = {}
        with suppress(CapabilityError):
            images = {each: engine.image((each,)) for each in self._ranges}
        self._steps = self._hash(images, is_encoded=is_segment_engine(engine))

    def advance(self, budget: TimeBudget) -> None:
        if self._steps is not None:
            budget.run(self._steps)

    def _hash(self, images: dict[KeyRange, Image], *, is_encoded: bool) -> Iterator[None]:
        digests = []
        for key_range, image in images.items():
            counts, totals = Counter[int](), Counter[int]()
            chunks = cast(EncodedImage, image).hashes(self._seed) if is_encoded else self._decoded(image)
            for table, hashes in chunks:
                if self.is_superseded:
                    break
                counts[table] += len(hashes)
                totals[table] += int(hashes.sum())
                yield
            image.close()
            tables = sorted(counts.keys() - set(self._foreign))
            digests += [RangeDigest(x, key_range, counts[x], totals[x] % (1 << 64)) for x in tables]
        self.report = ReportDigests(self._number, tuple(images), self._foreign, tuple(digests))

    def _decoded(self, image: Image) -> Iterator[tuple[int, U64]]:
        for chunk in map(image.chunk, range(image.n_chunks)):
            if chunk.n_rows and not chunk.load:
                yield chunk.table, hash_columns(chunk.columns, self._seed)


class Rehearsal:
    """Keeps a difference out of the verdict while the cluster may have nodes of two releases.

    A difference between releases does not show which is right, but the previous release's Config would expel
    the minority. So each process of this release first logs a *draft* of its report, with the negated number
    of the comparison, which every Config ignores. Once all reports or drafts are in the log, it computes the
    verdict itself, and omits the tables that differ from its real report.

    Attributes
    ----------
    differences : tuple of Difference
        Those of the last comparison, for the node's status.
    """

    def __init__(self, me: ProcessId) -> None:
        self.differences: tuple[Difference, ...] = ()
        self._me = me
        self._drafts: dict[ProcessId, ReportDigests] = {}

    @staticmethod
    def draft_of(report: ReportDigests) -> ReportDigests:
        return structs.replace(report, comparison=-report.comparison)

    def on_config(self, sender: ProcessId, body: object, comparison: Comparison) -> ReportDigests | None:
        """Follow a configuration message; return this process's real report once it is due."""
        if isinstance(body, ReportDigests) and body.comparison == -comparison.number:
            self._drafts[sender] = body
        if self._me not in self._drafts or not comparison.awaited <= self._drafts.keys():
            return None
        drafts, self._drafts = self._drafts, {}
        reports = (*comparison.reports, *((each, drafts[each]) for each in sorted(comparison.awaited)))
        self.differences = replace(comparison, reports=reports).decide().differences
        own, omitted = drafts[self._me], {each.table for each in self.differences}
        digests = tuple(each for each in own.digests if each.table not in omitted)
        return ReportDigests(comparison.number, own.ranges, tuple(sorted({*own.foreign, *omitted})), digests)
