"""Read the files that a node has left, when it returns to a running cluster.

They only save transfers (`engine.scan.former_rows`), so whatever can be read is used, and no damage matters.
"""

from contextlib import suppress
from typing import NamedTuple

from crescando.common.logs import get_logger
from crescando.common.scopes import cut
from crescando.composition.durability.checkpoint import CheckpointReader
from crescando.composition.durability.directory import DataDirectory
from crescando.composition.durability.progress import Progress, Report
from crescando.composition.durability.recovery import generation_path, rebuild
from crescando.composition.durability.row_files import size_of
from crescando.composition.durability.stored_replica import StoredReplica
from crescando.engine.base import Engine, FormerRows, is_segment_engine
from crescando.errors import DiskError

_log = get_logger(__name__)


class FormerFiles(NamedTuple):
    """The last position in a node's files, their size, their rows, and the checkpoint if it was intact."""

    position: int = -1
    n_bytes: int = 0
    rows: FormerRows | None = None
    checkpoint: CheckpointReader | None = None


def read_former_files(
    directory: DataDirectory, engine: Engine, bytes_max: int, report: Report
) -> FormerFiles:
    """Fill an empty engine with the latest stored rows, unless they exceed `bytes_max`."""
    disk, root, replicas = directory.disk, generation_path(directory.marker.generation), []
    for name in disk.names(root):
        with suppress(DiskError):
            replicas.append(StoredReplica.read(disk, f"{root}/{name}"))
    position = max((each.position for each in replicas), default=-1)
    latest = max((each for each in replicas if each.scope), key=lambda each: each.position, default=None)
    if latest is None:
        return FormerFiles(position)
    n_bytes = sum(size_of(each) for rows in latest.manifest.tables for each in rows.buffers)
    segments: object = engine
    if not is_segment_engine(segments) or n_bytes > bytes_max or latest.state.routing is not None:
        return FormerFiles(position, n_bytes)
    ranges, checkpoint = cut(latest.scope, sorted(at for _, at in latest.state.ring)), None
    progress = Progress(f"reading {disk.describe(latest.folder)}", report)
    try:
        checkpoint = rebuild(engine, latest, ranges, (), latest.state, progress)
    except DiskError as error:
        _log.warning("%s is damaged; the other replicas supply its rows", error.path)
    return FormerFiles(position, n_bytes, segments.as_former_rows(), checkpoint)
