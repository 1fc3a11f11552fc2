"""Table schemas: types, columns, keys and partitioning.

Schemas are immutable and encode canonically, because they are replicated in the catalog. The partition
functions are implemented in ``crescando.compute.statement.partition``.
"""

from __future__ import annotations

import re
from collections.abc import Collection, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

import msgspec

from crescando.catalog.constraints import (
    ACTIONS,
    Constraint,
    ForeignKey,
    Identity,
    Index,
    Reference,
    Unique,
    ViewSource,
    columns_in,
    expressions_of,
    mentions,
    renamed_in,
    with_columns_renamed,
)
from crescando.catalog.datatypes import TYPES
from crescando.catalog.datatypes import DataType as DataType
from crescando.catalog.datatypes.registry import DIGITS_MAX as DIGITS_MAX
from crescando.catalog.datatypes.strings import StringType as StringType
from crescando.catalog.names import (
    COLLATION,
    ENTRY_KINDS,
    EXTENDED_KEY,
    FOLLOWED,
    MIRROR_ENTRY,
    PUBLIC,
    STALLED,
    Kind,
    Namespace,
    marker_of,
)
from crescando.catalog.originals import Original, after_column_rename
from crescando.catalog.user_types import DOMAIN_CHECK, TYPE_ENTRY, VALUE, Domain, EnumType, enums_in
from crescando.errors import PluginError, SpecError, StatementError, UnknownColumnError
from crescando.registry import Choice, Plugin, select
from crescando.types import HIDDEN, ProcessId

if TYPE_CHECKING:
    from numpy.typing import ArrayLike, NDArray

COLUMNS_MAX = 4_096
"""The maximum number of columns in a table, equal to that of outputs in a statement."""

CONSTRAINTS_MAX = 256
"""The maximum number of constraints and indexes of a table."""

TABLE_NAME_MAX = 1_024
"""The maximum number of characters in a table name."""

PARTITION_VERSION = 1
"""The supported version of the partition functions."""

_NAME = re.compile(r"[^\x00\ud800-\udfff]+")
"""Arrow's C interface ends a name at NUL, and a lone surrogate has no UTF-8 form."""


DECIMALS: tuple[DataType, ...] = tuple(kind for kind in TYPES if kind.is_decimal)
"""All decimal types."""

LENGTH_CHECK = "pg_length$"
"""Precedes a column's name in `ValueTooLongError.constraint`."""


class ColumnDef(msgspec.Struct, frozen=True, array_like=True):
    """The definition of one column.

    Parameters
    ----------
    name : str
        Any non-empty Unicode string without NUL.
    type : DataType
        The column type.
    nullable : bool
        Whether NULL is allowed. Must be False for key columns.
    id : int
        Assigned by the catalog and never reused within a table. Bound statements refer to it.
    default : str
        A SQL expression without columns, such as ``"'open'"`` or ``"now()"``, for rows that omit the column.
    identity : Identity or None
        Generates the values of rows that omit the column.
    declared : str
        The type as SQL declared it, such as ``"varchar(20)"``, if that says more than `type`. It is only
        recorded, unless `is_normalised` is set.
    max_length : int
        The most characters that a string may have, or 0 for no limit. Excess spaces at the end are removed;
        any other excess raises `ValueTooLongError`.
    enum : EnumType or None
        Set by SQL: the enum whose labels are the only strings that the column, or its arrays, may hold.
    domain : Domain or None
        Set by SQL: the domain of the column. Its checks are among the table's constraints.
    inherited : tuple of str
        Which of ``"default"`` and ``"nullable"`` the column has from its domain.
    is_canonical : bool
        Assigned by the catalog: the column is part of a key, so equal values have one form: 1.50 as 1.5.
    generated : str
        The SQL expression on the row's other columns that computes a stored generated column.
    sequence : str
        The local name of the identity's sequence, unless it is ``TABLE_COLUMN_seq``.
    owns : tuple of str
        Set by ``OWNED BY``: the stored names of further sequences that are dropped with the column.
    sequence_id : int
        Assigned by the catalog, with `identity`: the entry of the sequence that `default` names, or -1.
    is_normalised : bool
        Whether writes are validated and converted to the normal form of `declared`, such as ``"uuid"``.
    collation : str
        Set for a followed table or a view of one: the column's collation, if it is not the source's default.
    source_type : str
        Likewise: the type that the column has on the source, if its values are stored as strings instead.
    """

    name: str
    type: DataType
    nullable: bool = True
    id: int = -1
    default: str = ""
    identity: Identity | None = None
    declared: str = ""
    max_length: int = 0
    enum: EnumType | None = None
    domain: Domain | None = None
    inherited: tuple[str, ...] = ()
    is_canonical: bool = False
    generated: str = ""
    sequence: str = ""
    owns: tuple[str, ...] = ()
    sequence_id: int = -1
    is_normalised: bool = False
    collation: str = ""
    source_type: str = ""

    @property
    def has_sequence(self) -> bool:
        """Whether it has an identity with a counter of its own."""
        return self.identity is not None and self.sequence_id < 0

    @property
    def string_type(self) -> StringType:
        """The SQL type of a string column. Its length is only declared, unless `max_length` is set."""
        return StringType.of(self.declared, self.max_length)

    @property
    def is_serial(self) -> bool:
        """Whether it has an identity that SQL declared with SERIAL or ``nextval``."""
        return self.identity is not None and (self.sequence_id >= 0 or "serial" in self.declared.lower())


def _has_redundant_digits(kind: DataType) -> bool:
    """Return whether its canonical form can replace a value. That of an interval means other dates."""
    return kind.descriptor.canonical is not None and (kind.descriptor.element or kind).is_numeric


def check_column_name(name: object) -> None:
    """Raise `SpecError` unless `name` is a valid column name."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise SpecError(f"column name {name!r} is not a non-empty Unicode string without NUL; rename it")


def check_table_name(name: object) -> None:
    """Raise `SpecError` unless `name` is a valid table name."""
    if not isinstance(name, str) or not _NAME.fullmatch(name):
        raise SpecError(f"table name {name!r:.200} is not a non-empty Unicode string without NUL; rename it")
    if len(name) > TABLE_NAME_MAX:
        raise SpecError(
            f"table name {name[:40]!r}... has {len(name):,} characters; shorten it to {TABLE_NAME_MAX:,}"
        )


class HashPartition(msgspec.Struct, frozen=True, array_like=True, tag="hash"):
    """Distribute rows by a salted 64-bit hash of the partition key. This is the default."""

    salt: int = 0
    version: int = 1


class RangePartition(msgspec.Struct, frozen=True, array_like=True, tag="range"):
    """Distribute rows linearly by partition key between `low` and `high`.

    Keys outside the bounds are placed at the nearest bound. Bounds are plain numbers for numeric keys
    (including decimals), days since 1970-01-01 for dates, microseconds since then for timestamps, and
    strings for string keys. Boolean and bytes keys are not supported.
    """

    low: int | float | str
    high: int | float | str
    version: int = 1


class ReferencePartition(msgspec.Struct, frozen=True, array_like=True, tag="reference"):
    """Keep all rows on every storage process, so that joins with this *reference table* move no rows."""

    version: int = 1


class Partitioner(Protocol):
    """A user-defined partition function; the factory receives the options as keyword arguments.

    A position must depend on the key and the options only, in every process and thread.

    The optional method ``ranges(low, high)`` returns closed ``(first, last)`` pairs that cover the positions
    of all keys from `low` to `high` inclusive. A bound is a Python value, as in ``column.tolist()``, or None
    if that side is open. Without the method, range predicates visit the whole ring.

    The optional attribute ``examples`` lists valid keys, which are compared if the engine cannot sample rows.
    """

    def positions(self, column: NDArray[Any]) -> ArrayLike:
        """Return one integer from 0 to ``2**64 - 1`` per key, as an array or a list.

        `column` is never empty and has no NULLs. Its dtype is bool, int64, float64, ``datetime64[D]``,
        ``datetime64[us]``, or object for `str`, `bytes` and `decimal.Decimal` keys. Intervals, addresses and
        arrays are opaque `bytes` that sort as the values do.
        """


class CustomPartition(msgspec.Struct, frozen=True, array_like=True, tag="plugin"):
    """Distribute rows with a `Partitioner` plug-in. Created by `select_partition`.

    ``create_table`` sets `fingerprint`, a hash of sample positions for engines without ``sample_positions``.
    """

    plugin: Plugin
    version: int = 1
    fingerprint: str = ""


Partition = HashPartition | RangePartition | ReferencePartition | CustomPartition


def hash_partition(salt: int = 0) -> HashPartition:
    """Create the built-in partitioner ``hash``."""
    return msgspec.convert(("hash", salt), HashPartition)


def range_partition(low: float | str, high: float | str) -> RangePartition:
    """Create the built-in partitioner ``range``."""
    return msgspec.convert(("range", low, high), RangePartition)


def reference_partition() -> ReferencePartition:
    """Create the built-in partitioner ``reference``."""
    return ReferencePartition()


def select_partition(choice: Partition | Choice | None) -> Partition:
    """Resolve a name, a factory or ``crescando.plugin(...)`` to the value that a `TableSchema` records.

    Raises
    ------
    PluginError
        If the partitioner is not installed, rejects its options or has no ``positions`` method.
    """
    if choice is None:
        return HashPartition()
    if isinstance(choice, Partition):
        return choice
    plugin = select("partitioner", choice)
    created = plugin.call()
    if isinstance(created, Partition):
        return created
    if not callable(getattr(created, "positions", None)):
        raise PluginError(f"{plugin} has no method positions(column); add one")
    return CustomPartition(plugin)


class Fence(msgspec.Struct, frozen=True, array_like=True):
    """Narrows a catalog lock to deletes, the writes of some `columns`, by id, and possibly inserts.

    `rows` can have the encoded shape and parameters of a read. Even those writes then pass if they prove
    that none of their rows matches it, before or after.

    A transaction's fence `is_lasting`, and can list the ids of its `forks` of the table. Every write must
    then prove that its rows are the same in those, and change them there too. A row that the transaction has
    written can be the same, so a writer that cannot see its row locks must also pass the fence `reserved`.
    """

    columns: tuple[int, ...]
    admits_inserts: bool = False
    rows: tuple[bytes, bytes] | None = None
    is_lasting: bool = False
    forks: tuple[int, ...] = ()
    reserved: Fence | None = None

    @property
    def is_empty(self) -> bool:
        """Whether it protects nothing, so that deletes pass too."""
        return self.is_lasting and self.admits_inserts and not self.columns


class TableSchema(msgspec.Struct, frozen=True, array_like=True):
    """A table's columns, keys and partitioning.

    Parameters
    ----------
    name : str
        Any Unicode string of 1 to 1,024 characters without NUL.
    columns : tuple of ColumnDef
        Between 1 and 4,096 columns.
    partition_key : str
        The column that determines where a row is stored. Rows with NULL in it are stored together. A table
        without a primary key may pass an empty string; its rows are then distributed at random.
    primary_key : tuple of str
        NOT NULL columns that identify a row, including the partition key. If empty, storage gives the rows
        a hidden key.
    partition : HashPartition, RangePartition, ReferencePartition or CustomPartition
        How partition keys map to ring positions; see `select_partition`.
    id : int
        Assigned by the catalog; -1 until then.
    version : int
        Assigned by the catalog; 0 until then.
    constraints : tuple of Unique, Check or ForeignKey
    indexes : tuple of Index
    primary_key_name : str
        The name of the primary key constraint, if it was given one.
    view : str
        If set, this is a view with that query, and stores no rows.
    referenced_by : tuple of Reference
        Assigned by the catalog: the enforced foreign keys that reference this table.
    locked_by : ProcessId or None
        Assigned by the catalog: the client that is validating or rewriting the table. Writes wait for it,
        unless there is `pending`.
    has_rules : bool
        Assigned by the catalog: whether a write must observe more than the column types and the primary key.
    has_generated : bool
        Assigned by the catalog: whether a column is generated.
    view_sources : tuple of ViewSource
        What the query of a view depends on.
    namespace : Namespace
        Assigned by the catalog: the ``database`` and ``schema``, whose ``prefix`` begins `name`.
    temporary_of : ProcessId or None
        Assigned by the catalog: the client with which a temporary object ends at the latest.
    comments : tuple of (str, str, str)
        Set by ``COMMENT``: the kind and the name of a part, and its comment.
    first_id : int
        The `id` that the table had before its first rewrite, or -1.
    originals : tuple of (str, str, str)
        Set by SQL's DDL: how PostgreSQL's clients see the stored expressions and the query.
    options : tuple of (str, str)
        The settings of a database, the ``ON COMMIT`` action of a temporary table, or `followed`.
    owner : int
        Set by the PostgreSQL server: the OID of the role that owns the object, or 0 for the main login.
    acls : tuple
        Set by ``GRANT``: the kind and the name of a part, and its access control list.
    global_key : tuple of str
        Replaces a `primary_key` that would lack the partition key. It has the same meaning, but equal keys
        do not meet in one partition, so clients enforce it. See `declared_key`.
    pending : tuple of Unique, Check or ForeignKey, or None
        If not None, the lock admits the writes that satisfy these constraints, which its holder validates.
    fence : Fence or None
        With `pending`, the writes that wait nevertheless, because the holder's statement depends on them.
    origin : int
        In a transaction's own definition of a fork, the id of the table whose rows it will replace; else -1.
    """

    name: str
    columns: tuple[ColumnDef, ...]
    partition_key: str
    primary_key: tuple[str, ...] = ()
    partition: Partition = HashPartition()
    id: int = -1
    version: int = 0
    constraints: tuple[Constraint, ...] = ()
    indexes: tuple[Index, ...] = ()
    primary_key_name: str = ""
    view: str = ""
    referenced_by: tuple[Reference, ...] = ()
    locked_by: ProcessId | None = None
    has_rules: bool = False
    view_sources: tuple[ViewSource, ...] = ()
    namespace: Namespace = PUBLIC
    temporary_of: ProcessId | None = None
    comments: tuple[tuple[str, str, str], ...] = ()
    first_id: int = -1
    originals: tuple[Original, ...] = ()
    has_generated: bool = False
    options: tuple[tuple[str, str], ...] = ()
    owner: int = 0
    acls: tuple[tuple[str, str, tuple[tuple[int, str], ...]], ...] = ()
    global_key: tuple[str, ...] = ()
    pending: tuple[Constraint, ...] | None = None
    fence: Fence | None = None
    origin: int = -1

    @property
    def shared_id(self) -> int:
        """The id under which other sessions know the table, which names its locks and counters."""
        return self.id if self.origin < 0 else self.origin

    @property
    def stable_id(self) -> int:
        """An id that a rewrite does not change."""
        return self.id if self.first_id < 0 else self.first_id

    @property
    def kind(self) -> Kind:
        """``"table"``, ``"view"``, or the kind of other object of which this is the catalog entry."""
        if self.options and self.name.startswith(MIRROR_ENTRY):
            return "mirror"
        return ENTRY_KINDS.get(marker_of(self.name), "view") if self.view else "table"

    @property
    def is_reference(self) -> bool:
        """Whether every storage process holds all of its rows."""
        return type(self.partition) is ReferencePartition

    @property
    def declared_key(self) -> tuple[str, ...]:
        """The columns of its PRIMARY KEY clause: `primary_key` or `global_key`."""
        return self.primary_key or self.global_key

    def keyed_by(self, key: tuple[str, ...]) -> TableSchema:
        """Return the schema with this `declared_key`, in the form that its partition key allows."""
        if self.partition_key and self.partition_key not in key:
            return msgspec.structs.replace(self, primary_key=(), global_key=key)
        return msgspec.structs.replace(self, primary_key=key, global_key=())

    def require_primary_key(self, verb: str) -> None:
        """Raise `StatementError` unless the table has a `declared_key`."""
        if not self.declared_key:
            raise StatementError(f"table {self.name!r} has no primary key to {verb} by; use insert")

    @property
    def unique_key(self) -> tuple[str, ...]:
        """The columns that identify a row: `declared_key`, without a partition key that a follower added."""
        is_extended = self.options and EXTENDED_KEY in dict(self.options)
        return self.primary_key[:-1] if is_extended else self.primary_key or self.global_key

    @property
    def placement(self) -> str:
        """Where its rows are, in words."""
        if self.is_reference:
            return "reference"
        return f"partitioned by {self.partition_key}" if self.partition_key else "partitioned at random"

    @property
    def followed(self) -> str:
        """If the table is a read-only copy that follows another database, the name of its mirror."""
        return dict(self.options).get(FOLLOWED, "") if self.options else ""

    @property
    def collation(self) -> str:
        """The default collation of a followed table's source, or else an empty string."""
        return dict(self.options).get(COLLATION, "") if self.options and self.followed else ""

    @property
    def stalled_at(self) -> int:
        """If a followed table is left behind the others, the source position of its rows; otherwise 0."""
        return int(dict(self.options).get(STALLED, 0)) if self.options and self.followed else 0

    @property
    def stored_name(self) -> str:
        """`name` without the marker that begins it if this is neither a table nor a view."""
        return self.name.removeprefix(marker_of(self.name))

    @property
    def local_name(self) -> str:
        """The name within its schema."""
        return self.stored_name.removeprefix(self.namespace.prefix)

    @property
    def column_names(self) -> tuple[str, ...]:
        """The column names, in order."""
        return tuple([column.name for column in self.columns])

    def column(self, name: str) -> ColumnDef:
        """Return the column called `name`.

        Raises
        ------
        UnknownColumnError
            If the table has no such column.
        """
        for column in self.columns:
            if column.name == name:
                return column
        raise UnknownColumnError(name, self.name, self.column_names)

    def column_meant_by(self, name: str) -> str:
        """Return the name of the only column that differs from `name` in case alone, or else `name`.

        An exact match comes first. SQL folds unquoted names, so a program may know ``id`` as ``Id``.
        """
        if name in (names := self.column_names) or not isinstance(name, str):
            return name
        similar = [each for each in names if each.lower() == name.lower()]
        return similar[0] if len(similar) == 1 else name

    def column_by_id(self, column_id: int) -> ColumnDef | None:
        """Return the column with this catalog id, or None."""
        for column in self.columns:
            if column.id == column_id:
                return column
        return None

    @property
    def key_columns(self) -> frozenset[str]:
        """The partition key and primary key columns, which an engine cannot update in place."""
        return frozenset({self.partition_key, *self.primary_key} - {""})

    @property
    def naming_columns(self) -> frozenset[str]:
        """The columns by which a write names a row: `declared_key`, or else the partition key."""
        return frozenset(self.global_key) or self.key_columns

    @property
    def required_keys(self) -> frozenset[str]:
        """The `naming_columns` that every written row must supply: all but a nullable partition key."""
        if not self.declared_key and self.partition_key and self.column(self.partition_key).nullable:
            return frozenset()
        return self.naming_columns

    @property
    def enforces_global_key(self) -> bool:
        """Whether it has a `global_key` that neither a source nor a running schema change keeps unique."""
        return bool(self.global_key) and not (self.followed or self.is_hidden)

    @property
    def established(self) -> tuple[Constraint, ...]:
        """The enforced `constraints`. Stored rows may violate the `pending` ones, so these are omitted."""
        return tuple(each for each in self.constraints if each.is_enforced)

    @property
    def enforced_beyond_key(self) -> tuple[Constraint, ...]:
        """The enforced constraints other than the primary key. They do not depend on the placement."""
        return tuple(each for each in self.constraints if each.is_enforced) + (self.pending or ())

    @property
    def enforced(self) -> tuple[Constraint, ...]:
        """The constraints that clients enforce, which include a `global_key`."""
        found = self.enforced_beyond_key
        if self.global_key and self.enforces_global_key:
            return Unique(self.global_key, self.key_name), *found
        return found

    @property
    def blocks_writes(self) -> bool:
        """Whether it has a lock for which all writes wait."""
        return self.locked_by is not None and self.pending is None

    @property
    def stops_transactions(self) -> bool:
        """Whether it has a lock for which transactions wait, whatever rows they use."""
        return self.blocks_writes if self.fence is None else not self.fence.is_lasting

    def unlocked(self) -> TableSchema:
        """Return the schema without its lock, its pending constraints and its fence."""
        return msgspec.structs.replace(self, locked_by=None, pending=None, fence=None)

    @property
    def is_hidden(self) -> bool:
        """Whether this is the copy that a schema change fills to replace a table."""
        return self.name.startswith(HIDDEN)

    @property
    def defined_type(self) -> EnumType | Domain | None:
        """The type of which this is the catalog entry: a view without rows, with one column of that type."""
        return (self.columns[0].domain or self.columns[0].enum) if self.name.startswith(TYPE_ENTRY) else None

    @property
    def used_types(self) -> list[EnumType | Domain]:
        """The enums and domains of its columns and expressions, as it has recorded them."""
        domains = [each.domain for each in self.columns if each.domain]
        checks = (*self.constraints, *(check for each in domains for check in each.checks))
        expressions = [self.view, *(x.default for x in self.columns), *(x.default for x in domains)]
        expressions += [each.generated for each in self.columns]
        expressions += [sql for each in (*checks, *self.indexes) for sql in expressions_of(each)]
        enums = [each.enum for each in self.columns if each.enum]
        return [*domains, *enums, *enums_in(" ".join(expressions))]

    @property
    def is_listed(self) -> bool:
        """Whether users see it as a table or view."""
        return not self.is_hidden and self.kind in ("table", "view")

    @property
    def is_constrained(self) -> bool:
        """Whether it has an enforced constraint or is referenced by one, which makes every write atomic."""
        return self.has_rules and bool(self.referenced_by or self.enforced_beyond_key)

    @property
    def key_name(self) -> str:
        """The name of the primary key constraint; empty if there is none."""
        return (self.primary_key_name or f"{self.local_name}_pkey") if self.declared_key else ""

    @property
    def constraint_names(self) -> tuple[str, ...]:
        """The names of the primary key, the other constraints and the indexes."""
        names = (self.key_name, *(each.name for each in self.constraints), *(x.name for x in self.indexes))
        return tuple(filter(None, names))

    def renamed(self, old: str, new: str) -> TableSchema:
        """Return the schema with a column renamed wherever it occurs. Ids and the version are unchanged."""
        names = {self.column(old).name: new}
        return msgspec.structs.replace(
            self,
            columns=tuple(
                msgspec.structs.replace(
                    x,
                    name=names.get(x.name, x.name),
                    generated=x.generated and renamed_in(x.generated, names),
                )
                for x in self.columns
            ),
            partition_key=names.get(self.partition_key, self.partition_key),
            primary_key=tuple(names.get(name, name) for name in self.primary_key),
            global_key=tuple(names.get(name, name) for name in self.global_key),
            constraints=tuple(with_columns_renamed(each, names) for each in self.constraints),
            indexes=tuple(with_columns_renamed(each, names) for each in self.indexes),
            comments=tuple(
                (kind, names.get(part, part) if kind in ("column", "sequence") else part, comment)
                for kind, part, comment in self.comments
            ),
            acls=tuple((kind, names.get(part, part), acl) for kind, part, acl in self.acls),
            originals=after_column_rename(self.originals, names),
        )

    def without_column(self, name: str) -> TableSchema:
        """Return the schema without a column and the constraints and indexes that mention it."""
        return msgspec.structs.replace(
            self,
            columns=tuple(each for each in self.columns if each.name != name),
            constraints=tuple(each for each in self.constraints if not mentions(each, name)),
            indexes=tuple(each for each in self.indexes if not mentions(each, name)),
        )

    def with_references(self, referenced_by: tuple[Reference, ...]) -> TableSchema:
        """Return the schema with these `referenced_by`, and derive `has_rules` and `is_canonical` again."""
        has_generated = any(column.generated for column in self.columns)
        has_defaults = has_generated or any(column.default or column.identity for column in self.columns)
        has_rules = bool(has_defaults or self.enforced or referenced_by or self.view or self.locked_by)
        has_rules |= bool(self.followed)
        plain = (
            x
            for x in self.enforced
            if isinstance(x, ForeignKey) or (isinstance(x, Unique) and x.is_on_columns)
        )
        keys = self.key_columns.union(self.global_key, *(each.columns for each in plain))
        flags = (x.name in keys and _has_redundant_digits(x.type) for x in self.columns)
        columns = tuple(
            x if x.is_canonical == flag else msgspec.structs.replace(x, is_canonical=flag)
            for x, flag in zip(self.columns, flags, strict=True)
        )
        return msgspec.structs.replace(
            self,
            columns=columns,
            referenced_by=referenced_by,
            has_rules=has_rules,
            has_generated=has_generated,
        )

    def without_domain_rules(self) -> TableSchema:
        """Return the table as it was declared, without what `with_domain_rules` adds."""
        if not any(each.domain for each in self.columns):
            return self
        unset: dict[str, Any] = {"default": "", "nullable": True}
        columns = tuple(
            msgspec.structs.replace(x, inherited=(), **{y: unset[y] for y in unset if y in x.inherited})
            for x in self.columns
        )
        own = tuple(each for each in self.constraints if not each.name.startswith(DOMAIN_CHECK))
        return msgspec.structs.replace(self, columns=columns, constraints=own)

    def with_domain_rules(self) -> TableSchema:
        """Add the defaults, NOT NULL constraints and checks of the columns' domains to a declared table."""
        columns, checks = list(self.columns), []
        for at, column in enumerate(() if self.view else self.columns):
            if not (domain := column.domain):
                continue
            rules: dict[str, Any] = {}
            if domain.default and not (column.default or column.identity or column.generated):
                rules["default"] = domain.default
            if column.nullable and not domain.nullable:
                rules["nullable"] = False
            columns[at] = msgspec.structs.replace(column, inherited=tuple(rules), **rules)
            for each in domain.checks:
                named = msgspec.structs.replace(each, name=f"{DOMAIN_CHECK}{at}${domain.name}${each.name}")
                checks.append(with_columns_renamed(named, {VALUE: column.name}))
        return msgspec.structs.replace(self, columns=tuple(columns), constraints=(*checks, *self.constraints))

    def with_ids(self, table_id: int) -> TableSchema:
        """Return the schema as the catalog stores it, with ids assigned and version 1."""
        columns = tuple(msgspec.structs.replace(each, id=index) for index, each in enumerate(self.columns))
        return msgspec.structs.replace(self, columns=columns, id=table_id, first_id=-1, version=1)

    def validate(self) -> None:
        """Check that the schema is consistent, without contacting a store.

        Raises
        ------
        SpecError
            For the first problem found.
        UnknownColumnError
            If a key names a column that does not exist.
        """
        check_table_name(self.name)
        if not self.columns:
            raise SpecError(f"table {self.name!r} has no columns")
        if len(self.columns) > COLUMNS_MAX:
            raise SpecError(
                f"table {self.name!r} has {len(self.columns)} columns; at most {COLUMNS_MAX} are allowed",
                sqlstate="54011",
            )
        known: set[str] = set()
        for column in self.columns:
            check_column_name(name := column.name)
            if type(limit := column.max_length) is not int or not 0 <= limit < 1 << 31:
                raise SpecError(f"the length of column {name!r} must be 0 to 2**31 - 1, not {limit!r:.200}")
            if limit and column.type is not DataType.STRING:
                raise SpecError(f"column {name!r} is {column.type.value}; only a string can have a length")
            if column.enum and column.type.value not in ("string", "string[]"):
                raise SpecError(f"column {name!r} is {column.type.value}; only strings can be of an enum")
            if name in known:
                raise SpecError(f"column {name!r} is declared twice", sqlstate="42701")
            known.add(name)
        if len(set(self.declared_key)) < len(self.declared_key):
            raise SpecError(
                f"the primary key {self.declared_key!r:.200} names a column twice", sqlstate="42701"
            )
        is_keyless = self.partition_key == ""
        needs_key = self.declared_key or not isinstance(self.partition, HashPartition | ReferencePartition)
        if is_keyless and needs_key:
            raise SpecError(
                f"table {self.name!r} has a primary key or a partition function; name its partition key"
            )
        if not is_keyless:
            self.column(self.partition_key)
        if self.global_key and (self.primary_key or self.partition_key in self.global_key):
            raise SpecError(f"table {self.name!r} needs no global_key; pass only primary_key")
        for key in self.declared_key:
            column = self.column(key)
            if column.nullable:
                raise SpecError(f"key column {key!r} must be declared nullable=False")
        if self.primary_key and self.partition_key not in self.primary_key:
            raise SpecError(
                f"the primary key {self.primary_key!r} must contain the partition key "
                f"{self.partition_key!r}, so that equal keys are stored in the same partition; "
                "add that column, or pass the key as global_key"
            )
        if not isinstance(self.partition, Partition):
            raise SpecError(f"{self.partition!r} is not a partition function; wrap it in select_partition()")
        if self.partition.version != PARTITION_VERSION:
            raise SpecError(f"partition function version {self.partition.version} is not supported")
        if isinstance(self.partition, RangePartition):
            self._validate_range(self.partition)
        self._validate_constraints()

    def _validate_constraints(self) -> None:
        if len(self.constraints) + len(self.indexes) > CONSTRAINTS_MAX:
            raise SpecError(f"table {self.name!r} has more than {CONSTRAINTS_MAX} constraints and indexes")
        for each in self.constraints:
            if not isinstance(each, Constraint):
                raise SpecError(f"{each!r:.200} is not a constraint; use Unique, Check or ForeignKey")
            subject = f"constraint {each.name or type(each).__name__!r} of table {self.name!r}"
            columns = list(map(self.column, each.columns))
            if len(set(each.columns)) < len(columns) or not (columns or expressions_of(each)):
                raise SpecError(f"{subject} must name one or more columns, each once")
            if isinstance(each, ForeignKey) and not {each.on_delete, each.on_update} <= set(ACTIONS):
                raise SpecError(f"the actions of {subject} must be among {', '.join(map(repr, ACTIONS))}")
            if isinstance(each, ForeignKey) and not set(each.cleared) <= set(each.columns):
                raise SpecError(f"the action of {subject} can set only columns of the key", sqlstate="42P10")
        for column in (each for each in self.columns if each.generated):
            if missing := [name for name in columns_in(column.generated) if name not in self.column_names]:
                raise SpecError(
                    f"generated column {column.name!r} needs column {missing[0]!r}", sqlstate="2BP01"
                )
        names = self.constraint_names
        # As in PostgreSQL, an index can have the name of a constraint that needs none.
        shared = {x.name for x in self.indexes} & {
            x.name for x in self.constraints if not isinstance(x, Unique)
        }
        for name in names:
            if names.count(name) > 1 + (name in shared):
                raise SpecError(
                    f"table {self.name!r} already has a constraint or index named {name!r}", sqlstate="42710"
                )

    def _validate_range(self, partition: RangePartition) -> None:
        kind = self.column(self.partition_key).type
        if kind.descriptor.stored in (bool, bytes):
            raise SpecError(f"a {kind.value} column cannot be range partitioned; use HashPartition")
        textual = isinstance(partition.low, str), isinstance(partition.high, str)
        if textual != (kind.is_textual, kind.is_textual):
            raise SpecError(f"range bounds {partition!r} do not fit the type {kind.value}")
        if not partition.low < partition.high:  # type: ignore[operator]
            raise SpecError(f"range bounds must be ascending, not {partition!r}")


def sources_of(tables: Mapping[str, TableSchema], views: Iterable[TableSchema]) -> list[str]:
    """Return the names of those `tables` that some views use, directly or through other views."""
    found: dict[str, None] = {}
    pending = list(views)
    for view in pending:
        for source in view.view_sources:
            if source.table in tables and source.table not in found:
                found[source.table] = None
                pending.append(tables[source.table])
    return list(found)


def dependent_views(
    tables: Iterable[TableSchema], table: str, columns: Collection[str] | None = None
) -> list[TableSchema]:
    """Return the views that use a table, or one of its `columns`, directly or through other views."""
    users: dict[str, list[tuple[TableSchema, ViewSource]]] = {}
    for view in tables:
        for source in view.view_sources:
            users.setdefault(source.table, []).append((view, source))
    found = [view for view, x in users.pop(table, ()) if columns is None or set(columns) & set(x.columns)]
    for each in found:
        found += [view for view, _ in users.pop(each.name, ())]
    return list({each.name: each for each in found}.values())
