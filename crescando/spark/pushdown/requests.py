"""What the optimizer rule sends to the `planner`, as JSON."""

import json
from typing import TYPE_CHECKING, Literal

import msgspec

from crescando.spark.pushdown.translation import Term

if TYPE_CHECKING:
    from pyspark.sql.types import StructType


class Relation(msgspec.Struct, frozen=True):
    """A scan: the pickled data `source` of a ``load()``, or the `options` for a catalog table.

    The `id` identifies its frame, unless the source does. The `zone` is as in `snapshots.Frame`.
    """

    schema: str
    source: bytes = b""
    id: str = ""
    options: dict[str, str] = {}
    zone: str = ""

    def struct_type(self) -> StructType:
        """Parse the schema."""
        return parse_schema(self.schema)


def parse_schema(encoded: str) -> StructType:
    """Parse Spark's JSON for a schema."""
    from pyspark.sql.types import StructType

    return StructType.fromJson(json.loads(encoded))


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
    """Completes the `given` options of a write to a catalog table or temporary view."""

    relation: Relation
    given: dict[str, str]


class ReplaceTable(Request, frozen=True, tag="replace_table"):
    """Completes the `given` options of an overwrite that would replace a catalog table."""

    relation: Relation
    given: dict[str, str]


class ResolveWrite(Request, frozen=True, tag="resolve_write"):
    """Adds the resolved predicate to the `given` options of an overwrite, whose frame has the `schema`."""

    given: dict[str, str]
    schema: str
    overwrites: bool


class ResolveStream(Request, frozen=True, tag="resolve_stream"):
    """Adds the resolved predicate to the `given` options of a streaming read."""

    given: dict[str, str]


class IsWritten(Request, frozen=True, tag="is_written"):
    """Asks whether a write with the `given` options changes the table of a scan."""

    relation: Relation
    given: dict[str, str]


class Offer(Request, frozen=True, tag="offer"):
    """What Spark would leave to one scan.

    Attributes
    ----------
    step : str
        The question, in the order in which Spark asks them. ``filters``: which of the filters can the store
        evaluate? ``groups``: can it also compute the `keys` and `aggregates`? Otherwise ``rows``: plan the
        read of the `columns`, with the `order` and `limit`. The last two repeat the accepted filters.
    is_joined : bool
        Whether the scan's size decides on a broadcast.
    allows_aggregates, allows_reordering : bool
        False where Spark offers what would change the result; see ``Scans.java``.
    """

    step: Literal["filters", "groups", "rows"]
    relation: Relation
    is_joined: bool
    allows_aggregates: bool
    allows_reordering: bool
    filters: tuple[Term, ...] = ()
    keys: tuple[Term, ...] = ()
    aggregates: tuple[Term, ...] = ()
    columns: tuple[str, ...] | None = None
    order: tuple[Term, ...] = ()
    limit: int | None = None


AnyRequest = Pin | CheckShared | Insert | ReplaceTable | ResolveWrite | ResolveStream | IsWritten | Offer
