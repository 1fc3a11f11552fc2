"""What the optimizer rule sends to the `planner`, as JSON."""

from __future__ import annotations

import json
from typing import TYPE_CHECKING, Literal

import msgspec

from crescando.spark.pushdown.translation import Term

if TYPE_CHECKING:
    from pyspark.sql.types import StructType


class Relation(msgspec.Struct, frozen=True):
    """Either the pickled data `source` of a ``load()``, or an `id` and the `options` for a catalog table."""

    schema: str
    source: bytes = b""
    id: str = ""
    options: dict[str, str] = {}

    def struct_type(self) -> StructType:
        """Parse the schema."""
        from pyspark.sql.types import StructType

        return StructType.fromJson(json.loads(self.schema))


class Request(msgspec.Struct, frozen=True, kw_only=True, tag_field="request"):
    """Any request. `finished` has the ids of frames that no longer exist."""

    parallelism: int
    finished: tuple[str, ...] = ()


class Pin(Request, frozen=True, tag="pin"):
    """Takes the snapshots of a statement's relations."""

    relations: tuple[Relation, ...]


class CheckShared(Request, frozen=True, tag="check_shared"):
    """Validates options that Spark ignores, or applies to other scans too."""

    relation: Relation


class Insert(Request, frozen=True, tag="insert"):
    """Completes the options of a write to a catalog table."""

    relation: Relation


class Offer(Request, frozen=True, tag="offer"):
    """What Spark would leave to one scan.

    Attributes
    ----------
    need : str
        What the result depends on: only the ``rows``, also their ``order``, or also their ``positions`` in
        partitions. That must be the same in all actions; see ``RowOrder.java``.
    is_joined : bool
        Whether the scan's size decides on a broadcast.
    """

    step: Literal["filters", "groups", "rows"]
    relation: Relation
    need: Literal["rows", "order", "positions"]
    is_joined: bool
    allows_groups: bool
    filters: tuple[Term, ...] = ()
    keys: tuple[Term, ...] = ()
    aggregates: tuple[Term, ...] = ()
    columns: tuple[str, ...] | None = None
    order: tuple[Term, ...] = ()
    limit: int | None = None


AnyRequest = Pin | CheckShared | Insert | Offer
