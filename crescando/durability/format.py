"""The disk format: every structure that is stored. Fields added by format 2 have defaults.

These types refer to no engine, routing or wire type, so those can change without changing stored data.
Changing a field, a tag or the meaning of an operator requires a new `VERSION`, a reader for the old one
and a fixture in ``tests/durability/stores``.
"""

from __future__ import annotations

from typing import Any

from msgspec import Struct

VERSION = 2

MARKER = "store.json"

Ranges = tuple[tuple[int, int], ...]
"""Closed ranges of ring positions, ascending."""


class Marker(Struct, frozen=True):
    """``store.json``: identifies a data directory and its current generation (see `directory`), or 0."""

    format: int
    store: str
    generation: int
    kind: str = "embedded"
    """Or ``node`` for one node's part of a cluster, ``backup`` or ``set-aside``."""
    start: str = ""
    """The cluster start that began the generation; starts on different disks can reuse its number."""
    prepared: str = ""
    """The cluster start that has completely written the next generation on this disk."""
    replaced: int = 0
    """The generation that recovery has read from this disk; the only one that may be deleted."""


class Field(Struct, frozen=True):
    """A column of a table."""

    id: int
    name: str
    type: str
    nullable: bool


class Plugin(Struct, frozen=True):
    """A plug-in on which the data depends; `options` is JSON."""

    kind: str
    name: str
    version: str
    options: str


class Partitioning(Struct, frozen=True):
    """``hash`` with its salt, ``range`` with its bounds, or ``plugin`` with its fingerprint."""

    function: str
    version: int
    arguments: tuple[int | float | str, ...]
    plugin: Plugin | None = None


class Table(Struct, frozen=True):
    """A table definition."""

    id: int
    version: int
    name: str
    columns: tuple[Field, ...]
    next_column: int
    primary_key: tuple[str, ...]
    partition_key: str
    partitioning: Partitioning


class State(Struct, frozen=True):
    """The part of the cluster configuration that survives a restart.

    `jobs` holds the table, name and highest committed epoch of load jobs. `members` names the
    directories of the storage processes that receive writes; `ring` holds node names and ring positions.
    `routing` is None for the ring. Otherwise `routing_state` is the plug-in's JSON, and `holders` names the
    directories of each table's live replicas.
    """

    tables: tuple[Table, ...] = ()
    next_table: int = 0
    jobs: tuple[tuple[int, str, int], ...] = ()
    members: tuple[str, ...] = ()
    ring: tuple[tuple[str, int], ...] = ()
    replication: int = 0
    placement: Plugin | None = None
    routing: Plugin | None = None
    routing_state: str = ""
    holders: dict[int, tuple[str, ...]] = {}


class Values(Struct, frozen=True, array_like=True):
    """A column in the log: little-endian values, one validity byte per row, and a string dictionary."""

    type: str
    data: memoryview
    valid: memoryview | None
    offsets: memoryview
    heap: memoryview


class Expression(Struct, frozen=True, array_like=True):
    """An operator with its arguments, or ``$column``, ``$value`` or ``$list`` with an index."""

    operator: str
    type: str
    index: int = 0
    arguments: tuple[Expression, ...] = ()


class Statement(Struct, frozen=True, array_like=True):
    """An insert, upsert, update or delete without its constants."""

    kind: str
    table: int
    version: int
    columns: tuple[int, ...]
    where: Expression | None
    assignments: tuple[tuple[int, Expression], ...]


class Write(Struct, frozen=True, array_like=True, tag=1, gc=False):
    """One execution of a statement; `step` is its index in a write batch or transaction, or -1."""

    position: int
    step: int
    statement: int
    constants: tuple[Any, ...]
    rows: tuple[Values, ...]


class Chunk(Struct, frozen=True, array_like=True, tag=2):
    """Rows staged by a bulk load."""

    position: int
    load: str
    partition: int
    attempt: int
    chunk: int
    rows: tuple[Values, ...]


class LoadEvent(Struct, frozen=True, omit_defaults=True):
    """The ``begin``, ``commit``, ``seal``, ``publish`` or ``abort`` of a bulk load."""

    kind: str
    load: str
    job: str = ""
    epoch: int = -1
    winners: tuple[tuple[int, int], ...] = ()
    table: int = -1
    write: str = ""
    rule: str = ""
    columns: tuple[int, ...] = ()


class Change(Struct, frozen=True, array_like=True, tag=3):
    """A configuration change; `keeps` are the ranges whose writes this process still receives."""

    position: int
    state: State
    keeps: Ranges
    loads: tuple[LoadEvent, ...]


Entry = Write | Chunk | Change


class Record(Struct, frozen=True, array_like=True):
    """One group commit."""

    statements: list[Statement]
    entries: list[Entry]


class OpenLoad(Struct, frozen=True):
    """A bulk load that was open when a checkpoint began."""

    begin: LoadEvent
    position: int
    sealed_at: int


class File(Struct, frozen=True):
    """A Parquet file of a checkpoint; `load` is empty unless its rows are staged."""

    name: str
    table: int
    load: str
    types: tuple[str, ...]
    rows: int
    size: int
    crc32: int


class Manifest(Struct, frozen=True):
    """A complete checkpoint. The log continues in segment `number`."""

    number: int
    position: int
    state: State
    ranges: Ranges
    loads: tuple[OpenLoad, ...] = ()
    files: tuple[File, ...] = ()
