"""The store's tables, schemas and types for those of the source."""

from collections.abc import Collection, Iterable, Mapping, Set

from msgspec.structs import replace

from crescando import ColumnDef, DataType, Session, TableSchema
from crescando.catalog.constraints import quoted
from crescando.catalog.datatypes import POSTGRES
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.names import (
    COLLATION,
    RESTORED,
    ROW_SECURITY,
    SECURED,
    SOURCE_DESCRIPTION,
    SOURCE_VIEW,
    Namespace,
)
from crescando.catalog.sources import AS_TEXT, COMPOSITE, INEXACT, NO_FIELDS, Gap, with_gap, with_option
from crescando.catalog.user_types import LABELS_MAX, TYPE_ENTRY, EnumType
from crescando.common.logs import get_logger
from crescando.errors import CrescandoError
from crescando.sql.postgres import oids
from crescando.sql.postgres.meanings import FOREIGN_MONEY, MONEY
from crescando.sql.postgres.reader import column_type_of
from crescando.sql.postgres.types import WITH_PRECISION, Type
from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.definitions.identities import IdentityWarnings
from crescando_postgres.follow.definitions.publication import Base, Column, Enum, Table
from crescando_postgres.follow.problems import FollowError, is_refusal
from crescando_postgres.follow.schema.collations import Collations
from crescando_postgres.follow.schema.description import PARTITIONED
from crescando_postgres.follow.schema.placement import Advice
from crescando_postgres.mirror import Mirror

_log = get_logger(__name__)

_NAMES = {each.oid: name for name, each in POSTGRES.items()}

_STRINGS = ("text", "varchar")

_KEPT_LETTERS = 12
"""With an OID, so many characters fit into the 63 bytes of a name."""

Step = str | tuple[EnumType, EnumType]
"""A statement that creates something, or the old and the new definition of a stored enum."""


class Mapper:
    """Derives definitions."""

    def __init__(
        self, session: Session, as_text: Set[str], advice: Advice | None = None, *, is_quiet: bool = False
    ) -> None:
        self.session, self._as_text, self._is_quiet = session, as_text, is_quiet
        self.advice = advice or Advice()
        self.small_tables: Set[int] = frozenset()
        """The tables that become reference tables unless the advice differs, by OID."""
        self.partition_keys: Mapping[int, str] = {}
        """Likewise, the partition keys of the others, if they are not the first columns of their keys."""
        self.restored: Set[str] = frozenset()
        """The tables from a backup that may be replaced."""
        self._noticed: set[str] = set()
        self.collations = Collations()
        self.identities = IdentityWarnings()

    def is_text(self, table: Table, column: Column) -> bool:
        """Return whether the user has asked for a column as text."""
        if not self._as_text:
            return False
        return any(f"{name}.{column.name}" in self._as_text for name in table.qualified_names)

    def is_converted(self, table: Table, column: Column) -> bool:
        """Return whether a column is stored as text, because of its type or by request."""
        has_type = self.enum_of(table, column) or built_in(column.base)
        return not has_type or column.base.n_arrays > 1 or self.is_text(table, column)

    def check(self, tables: Iterable[Table], followed: Set[str]) -> None:
        """Raise unless these tables can be copied into the store."""
        catalog, seen = self.session.schemas(), dict[str, Table]()
        for table in tables:
            table.check()
            if (other := seen.setdefault(table.stored_name, table)) is not table:
                raise FollowError(
                    f"tables {other.sql} and {table.sql} would have the same name in the store; "
                    "rename one, or remove it from the publication"
                )
            if (name := table.stored_name) in catalog and name not in followed and name not in self.restored:
                if RESTORED in dict(catalog[name].options):
                    raise FollowError(
                        f"table {table} was restored from a backup; start with --recopy to replace it"
                    )
                if SOURCE_VIEW in dict(catalog[name].options):
                    raise FollowError(
                        f"table {table} waits until the source's former view of this name is dropped; "
                        "drop any local view that reads it"
                    )
                raise FollowError(
                    f"the store already has a {catalog[name].kind} {table}; "
                    "drop or rename it, or remove the table from the publication"
                )

    def prerequisites(self, tables: Iterable[Table]) -> list[Step]:
        """Return the steps for the schemas, enums and labels that the store lacks."""
        schemas, enums = set(), dict[Enum, None]()
        for table in tables:
            schemas.add(table.schema)
            enums |= {enum: None for each in table.columns if (enum := self.enum_of(table, each))}
        return self._steps(schemas, list(enums))

    def _steps(self, schemas: set[str], enums: list[Enum]) -> list[Step]:
        catalog = self.session.schemas()
        steps: list[Step] = [
            f"CREATE SCHEMA {quoted(each)}"
            for each in sorted(schemas | {each.schema for each in enums})
            if not Namespace(schema=each).exists_in(catalog)
        ]
        return steps + [step for each in enums for step in self._enum_steps(each)]

    def prepare(self, tables: Collection[Table], mirror: Mirror) -> dict[Table, str]:
        """Run the `prerequisites`. Return the materialized views for which they fail, with the problems."""
        self._run(self.prerequisites(each for each in tables if not each.is_materialized), mirror)
        rejected = {}
        for view in (each for each in tables if each.is_materialized):
            try:
                if steps := self.prerequisites([view]):
                    self._run(steps, mirror)
            except CrescandoError as error:
                if not is_refusal(error):
                    raise
                rejected[view] = f"cannot create the schema or a type of materialized view {view}: {error}"
        return rejected

    def prepare_computed(self, enum: Enum, mirror: Mirror) -> None:
        """Like `prepare`, for an enum that only expressions use. A type that a table stores is left alone."""
        stored, entries = self._stored_enum(enum), self.session.schemas().values()
        if not any(each.kind == "table" and stored in each.used_types for each in entries):
            self._run(self._steps(set(), [enum]), mirror)

    def _run(self, steps: Iterable[Step], mirror: Mirror) -> None:
        with self.session.subsession() as session:
            for step in steps:
                if isinstance(step, str):
                    session.sql(step)
                else:
                    mirror.entries.replace_enum(*step)

    def rename_enum(self, oid: int, enum: Enum, in_use: Set[Enum], mirror: Mirror) -> None:
        """Rename a stored type as an enum of its schema, unless another enum has either name."""
        for entry in self.session.schemas().values():
            stored = entry.columns[0].enum if entry.kind == "type" else None
            if stored and stored.oid == oid and entry.namespace.schema == enum.schema:
                is_needed = any(self._stored_enum(each) == stored for each in in_use)
                if not is_needed and self._stored_enum(enum) is None:
                    mirror.entries.replace_enum(
                        stored, replace(stored, name=entry.namespace.prefix + enum.name)
                    )

    def table(self, table: Table) -> TableSchema:
        """Return a table without constraints other than its key, since the source enforces them."""
        columns = tuple(self.column(table, each) for each in table.columns)
        described = [(SOURCE_DESCRIPTION, PARTITIONED)] if table.is_partitioned else []
        schema = TableSchema(
            table.stored_name,
            columns,
            "".join(table.key[:1]),
            table.key,
            options=((COLLATION, self.collations.name(table.collation)), *described),
        )
        if table.is_secured:
            schema = with_option(schema, ROW_SECURITY, SECURED)
        if table.gap:
            self.notice(f"table {table} {table.gap}")
            schema = with_gap(schema, Gap(table.gap, 0))
        return self.advice.placed(
            schema,
            table,
            is_small=table.oid in self.small_tables,
            default=self.partition_keys.get(table.oid, ""),
        )

    def column(self, table: Table, column: Column) -> ColumnDef:
        """Return a column, after the `prerequisites` have run."""
        enum = self.enum_of(table, column)
        kind = Type("anyenum", enum=self._stored_enum(enum)) if enum else built_in(column.base)
        found = ColumnDef("", DataType.STRING)
        if kind is None or self.is_converted(table, column):
            self.notice(f"column {table}.{column.name} of type {column.type_name} is stored as text")
        else:
            found = column_type_of(kind._replace(is_array=bool(column.base.n_arrays))).value
        return self.with_meaning(
            replace(found, name=column.name, nullable=column.name not in table.key), table, column
        )

    def with_meaning(self, stored: ColumnDef, table: Table, column: Column) -> ColumnDef:
        """Return a column with the collation and the type by which the source compares its strings."""
        source_type = ""
        if self.is_converted(table, column) and not self.is_text(table, column):
            source_type = column.base.name + "[]" * column.base.n_arrays + _traits(column.base)
            if source_type == MONEY and not table.prints_dollars:
                source_type = FOREIGN_MONEY
        elif self.is_text(table, column) and column.base.name not in _STRINGS:
            source_type = column.base.name + "[]" * column.base.n_arrays + _traits(column.base) + AS_TEXT
        collation = self.collations.name(column.collation) if column.collation else ""
        return replace(stored, collation=collation, source_type=source_type)

    def notice(self, message: str) -> None:
        """Log a message, but not again on a retry."""
        if not self._is_quiet and message not in self._noticed:
            self._noticed.add(message)
            _log.warning("%s", message)

    def enum_of(self, table: Table, column: Column) -> Enum | None:
        """Return the enum of a column, unless it is stored as text."""
        enum = column.base.enum
        return enum if enum and len(enum.labels) <= LABELS_MAX and not self.is_text(table, column) else None

    def _stored_enum(self, enum: Enum) -> EnumType | None:
        entry = self.session.schemas().get(TYPE_ENTRY + Namespace(schema=enum.schema).prefix + enum.name)
        return None if entry is None else entry.columns[0].enum

    def _is_followed(self, enum: EnumType) -> bool:
        users = (each for each in self.session.schemas().values() if enum in each.used_types)
        return any(each.followed or SOURCE_VIEW in dict(each.options) for each in users)

    def _enum_steps(self, enum: Enum) -> list[Step]:
        """Labels are only added. If a renamed one needs new copies, the old rows keep it until then."""
        name, labels = f"{quoted(enum.schema)}.{quoted(enum.name)}", [label for _, label in enum.labels]
        creation = f"CREATE TYPE {name} AS ENUM ({', '.join(map(literal, labels))})"
        if (stored := self._stored_enum(enum)) is None:
            return [creation]
        ranks = [stored.ranks[each] for each in labels if each in stored.ranks]
        if ranks != sorted(ranks) and self._is_followed(stored):
            # The source has replaced the type. The old copies of its tables need the old one.
            unused = f"{enum.name[:_KEPT_LETTERS]}_{stored.oid}"
            self.notice(
                f"the source has replaced type {enum.schema}.{enum.name}; the old one is now {unused}"
            )
            return [(stored, replace(stored, name=Namespace(schema=enum.schema).prefix + unused)), creation]
        if ranks != sorted(ranks):
            raise FollowError(
                f"the labels of enum {name} have another order in the store than on the source; "
                "rename the type on the source, or name its columns in --as-text"
            )
        if len(ranks) == len(labels):
            return []
        merged, place = list(stored.labels), len(stored.labels)
        for label in reversed(labels):
            if label in stored.ranks:
                place = stored.ranks[label]
            else:
                merged.insert(place, label)
        return [(stored, replace(stored, labels=tuple(merged)))]


def _traits(base: Base) -> str:
    """Return the marks that follow the name of a source type."""
    is_empty = base.is_composite and not base.fields
    return COMPOSITE * base.is_composite + NO_FIELDS * is_empty + INEXACT * base.is_inexact


def built_in(base: Base) -> Type | None:
    """Return the type, without a modifier that the store lacks: the source has already applied it."""
    if (name := _NAMES.get(base.oid)) is None:
        return None
    if base.modifier < 0:
        return Type(name)
    if name in WITH_PRECISION:
        digits = base.modifier & 0xFFFF
        return Type(name, digits + 1 if digits <= 6 else 0)
    if name == "numeric":
        precision, scale = divmod(base.modifier - oids.HEADER, 1 << 16)
        return Type(name, precision, scale) if scale <= precision <= PRECISION_MAX else Type(name)
    return Type(name, base.modifier - oids.HEADER)
