"""Write an engine's rows as a checkpoint, and fill an engine from one.

The scan engine stores its own arrays, and only those that have changed. Any other engine stores all chunks of
a range snapshot. Either can read the checkpoints of the other. The manifest is written last and atomically,
so an interrupted checkpoint leaves the previous one in effect.
"""

from collections.abc import Callable, Hashable, Iterator
from contextlib import closing

import numpy as np
from msgspec.structs import replace

from crescando.composition.durability import format as stored
from crescando.composition.durability.catalog import schemas_of
from crescando.composition.durability.disk import Disk, ReadableDisk, damaged
from crescando.composition.durability.entries import begin_of, event_of
from crescando.composition.durability.manifest import MANIFEST, write_manifest
from crescando.composition.durability.progress import Progress
from crescando.composition.durability.row_files import FILE_BYTES, RowFiles, read_extent, size_of
from crescando.compute.columns.buffers import IncomingBuffer, OutgoingBuffers
from crescando.compute.statement.encoded_rows import EncodedRows
from crescando.compute.statement.load_steps import LoadRecords, OpenLoad
from crescando.compute.statement.owned_ranges import in_scope
from crescando.engine.base import EncodedChunk, Engine, Image, StoredImage, TransferChunk, is_segment_engine
from crescando.engine.scan.engine import ScanEngine
from crescando.errors import DiskError
from crescando.types import Scope

Steps = Iterator[None]

Offload = Callable[[Steps], Steps]
"""Takes steps that need no engine, and returns steps that wait for another thread to run them."""


class CheckpointWriter:
    """Writes the checkpoints of one directory, one at a time. `manifest` is that of the last."""

    def __init__(self, disk: Disk, folder: str) -> None:
        self.manifest: stored.Manifest | None = None
        self.files = RowFiles(disk, folder)
        self._disk, self._folder = disk, folder

    def begin(
        self, engine: Engine, manifest: stored.Manifest, scope: Scope, offload: Offload = iter
    ) -> Steps:
        """Take a snapshot now, and return the steps that write it. `manifest` lacks the rows and loads."""
        if is_segment_engine(engine):
            return self._write_tables(engine.stored_image(), manifest, offload)
        return self._write_chunks(engine.image(scope), manifest, offload)

    def publish(self, manifest: stored.Manifest) -> None:
        """Make a checkpoint the current one."""
        self.files.flush()
        manifest = replace(manifest, file_sizes=dict(self.files.sizes))
        write_manifest(self._disk, self._folder, manifest)
        self.manifest = manifest

    def _finish(self, manifest: stored.Manifest) -> Steps:
        yield
        self.publish(manifest)
        yield from self.files.remove_unused()

    def _write_tables(self, image: StoredImage, manifest: stored.Manifest, offload: Offload) -> Steps:
        def write() -> Steps:
            tables = image.tables()
            yield from self.files.replace_all({key: x for each in tables for key, x in each.buffers.items()})
            rows = tuple(
                stored.TableRows(each.table, each.layout, tuple(self.files.extents[x] for x in each.buffers))
                for each in tables
            )
            yield from self._finish(replace(manifest, loads=_stored_loads(image.records), tables=rows))

        yield from offload(write())
        image.close()

    def _write_chunks(self, image: Image, manifest: stored.Manifest, offload: Offload) -> Steps:
        written: list[stored.ChunkRows] = []
        buffers, owners = OutgoingBuffers(), list[tuple[int, str]]()

        def write() -> Steps:
            for buffer, (table, load) in zip(buffers, owners, strict=True):
                yield from self.files.add(len(written), buffer)
                written.append(stored.ChunkRows(table, load, self.files.extents[len(written)]))
            del buffers[:], owners[:]

        yield from self.files.replace_all({})
        for index in range(image.n_chunks):
            chunk = image.chunk(index)
            if chunk.records is not None:
                manifest = replace(manifest, loads=_stored_loads(chunk.records))
            elif chunk.n_rows:
                buffers.add(np.frombuffer(EncodedRows.of(chunk.columns, chunk.position).to_bytes(), np.uint8))
                owners.append((chunk.table, chunk.load))
            yield
            if sum(buffer.size for buffer in buffers) >= FILE_BYTES:
                yield from offload(write())
        image.close()
        yield from offload(write())
        self.files.rewritten_bytes = sum(size_of(each.extents) for each in written)
        yield from offload(self._finish(replace(manifest, chunks=tuple(written))))


class CheckpointReader:
    """Reads and verifies one checkpoint; raises `DiskError` if it is damaged.

    Afterwards, `extents` has the buffers that a `CheckpointWriter` for the same engine can reuse.
    """

    def __init__(
        self, source: ReadableDisk, folder: str, manifest: stored.Manifest, progress: Progress
    ) -> None:
        self.source, self.folder, self.manifest = source, folder, manifest
        self.extents: dict[Hashable, stored.Extents] = {}
        self.schemas = schemas_of(manifest.state)
        self._progress = progress
        self._n_read = 0
        self._n_bytes = sum(size_of(each) for rows in manifest.tables for each in rows.buffers)
        self._n_bytes += sum(size_of(each.extents) for each in manifest.chunks)

    def fill(self, engine: Engine, scope: Scope) -> None:
        """Fill an empty engine with the tables, the open loads and the rows within a scope."""
        self._prepare(engine, scope)
        for rows in self.manifest.tables:
            if is_segment_engine(engine):
                self._restore(engine.restore_table, rows)
            else:
                converter = ScanEngine()
                self._prepare(converter, scope)
                self._restore(converter.restore_table, rows)
                copy_rows(converter, scope, engine)
        for chunk in self._chunks():
            inside = in_scope(chunk.position, scope)
            if not inside.all():
                columns = tuple(column.keep(inside) for column in chunk.columns)
                chunk = replace(chunk, position=chunk.position[inside], columns=columns)
            if chunk.n_rows:
                engine.import_chunk(chunk)

    def _prepare(self, engine: Engine, scope: Scope) -> None:
        engine.set_ranges(scope)
        for schema in self.schemas.values():
            engine.create_table(schema)
        engine.import_chunk(load_records(self.manifest.loads))

    def _restore(self, restore: Callable[..., dict[int, Hashable]], rows: stored.TableRows) -> None:
        buffers = [IncomingBuffer(size_of(each), self._read(each)) for each in rows.buffers]
        try:
            identities = restore(rows.table, rows.layout, buffers)
        except (ValueError, LookupError) as error:
            raise self._malformed(rows.table, error) from error
        self.extents |= {identity: rows.buffers[index] for index, identity in identities.items()}

    def _chunks(self) -> Iterator[TransferChunk]:
        for number, each in enumerate(self.manifest.chunks):
            schema, data = self.schemas[each.table], b"".join(self._read(each.extents))
            try:
                chunk = EncodedChunk(schema.id, schema.version, each.load, 0, data).decoded(schema)
            except ValueError as error:
                raise self._malformed(each.table, error) from error
            self.extents[number] = each.extents
            yield chunk
        if self.manifest.files:
            from crescando.composition.durability import upgrade

            yield from upgrade.checkpoint_rows(self.source, self.folder, self.manifest, self._progress)

    def _read(self, extents: stored.Extents) -> Iterator[bytes]:
        for extent in extents:
            yield from read_extent(self.source, self.folder, extent)
            self._n_read += extent.size
            self._progress.update(f"read {self._n_read / 1e6:,.0f} of {self._n_bytes / 1e6:,.0f} MB")

    def _malformed(self, table: int, error: Exception) -> DiskError:
        problem = f"the rows of table {self.schemas[table].name!r} are malformed: {error}"
        return damaged(self.source, f"{self.folder}/{MANIFEST}", problem)


def copy_rows(source: Engine, scope: Scope, target: Engine) -> None:
    """Copy the rows of some key ranges between two engines with the same tables and open loads."""
    with closing(source.image(scope)) as image:
        for index in range(image.n_chunks):
            if (chunk := image.chunk(index)).records is None:
                target.import_chunk(chunk)


def _stored_loads(records: LoadRecords) -> tuple[stored.OpenLoad, ...]:
    return tuple(stored.OpenLoad(event_of(x.begin), x.position, x.sealed_at) for x in records.loads)


def load_records(loads: tuple[stored.OpenLoad, ...]) -> TransferChunk:
    """Return the chunk that replaces an engine's record of loads; committed jobs are in the configuration."""
    records = LoadRecords(tuple(OpenLoad(begin_of(x.begin), x.position, x.sealed_at) for x in loads))
    return TransferChunk(0, 0, np.zeros(0, np.uint64), (), records=records)
