"""The rows of ``pg_depend``, by which pg_dump orders its output and dbt finds dependent views."""

from collections.abc import Iterable, Iterator

from crescando.catalog.constraints import Check, ForeignKey, Index, Unique, columns_in, expressions_of
from crescando.catalog.originals import mentions_in, template_for
from crescando.catalog.sequences import Sequence, sequences_in
from crescando.catalog.user_types import enums_in
from crescando.schema import ColumnDef
from crescando_postgres.catalog.entries import Entry, index_of
from crescando_postgres.catalog.grouping import grouped_by_key
from crescando_postgres.catalog.relations import RELATIONS, Row, rows_of
from crescando_postgres.catalog.rows.constraints import referenced
from crescando_postgres.catalog.snapshot import Snapshot
from crescando_postgres.types import field_of

_Object = tuple[str, int, int]
"""A catalog, an OID, and a column number or 0."""

_Targets = Iterator[tuple[_Object, str]]
"""What an object depends on, with the ``deptype``: normal, automatic or internal."""


def _row(dependent: _Object, target: _Object, kind: str) -> Row:
    row: Row = {
        "classid": RELATIONS[dependent[0]].oid,
        "objid": dependent[1],
        "objsubid": dependent[2],
        "deptype": kind,
    }
    return row | {"refclassid": RELATIONS[target[0]].oid, "refobjid": target[1], "refobjsubid": target[2]}


@rows_of("pg_depend", "entry")
def _of_entry(entry: Entry) -> Iterator[Row]:
    own = entry.catalog, entry.oid, 0
    yield _row(own, ("pg_namespace", entry.namespace_oid, 0), "n")
    if entry.kind == "type":
        yield _row(("pg_type", entry.oid + 1, 0), own, "i")
    for number, column in enumerate(entry.table.columns, 1):
        if entry.kind != "type" and (column.domain or column.enum):
            kind = column.domain.oid if column.domain else field_of(column).oid
            yield _row(("pg_class", entry.oid, number), ("pg_type", kind, 0), "n")
        elif column.domain and column.enum:
            yield _row(own, ("pg_type", field_of(column).oid, 0), "n")


@rows_of("pg_depend", "snapshot")
def _of_parts(snapshot: Snapshot) -> Iterator[Row]:
    for oid, (table, kind, value) in snapshot.parts.items():
        entry = snapshot.entries[table.name]
        match kind:
            case "index":
                catalog, targets = "pg_class", _of_index(snapshot, entry, value)
            case "constraint":
                catalog, targets = "pg_constraint", _of_constraint(snapshot, entry, value)
            case "default" if entry.kind == "type":
                catalog, oid, targets = "pg_type", entry.oid, _named_in(snapshot, entry, value.domain.default)
            case "default":
                catalog, targets = "pg_attrdef", _of_default(snapshot, entry, value)
            case "rule":
                catalog, targets = "pg_rewrite", _of_view(snapshot, entry)
            case "sequence" if entry.kind == "table":
                yield _row(("pg_class", oid, 0), ("pg_namespace", entry.namespace_oid, 0), "n")
                catalog, targets = (
                    "pg_class",
                    _columns(entry, [value.column.name], "ia"[value.column.is_serial]),
                )
            case _:
                continue
        yield from (_row((catalog, oid, 0), *each) for each in dict.fromkeys(targets))


@rows_of("pg_depend", "snapshot")
def _of_owned_sequences(snapshot: Snapshot) -> Iterator[Row]:
    for entry in snapshot.entries.values():
        for number, column in enumerate(entry.table.columns, 1):
            for oid in filter(None, map(snapshot.sequences.get, column.owns)):
                yield _row(("pg_class", oid, 0), ("pg_class", entry.oid, number), "a")


def _columns(entry: Entry, names: Iterable[str], kind: str) -> _Targets:
    """Depend on columns, or on the whole entry if there are none."""
    for number in [entry.numbers.get(each, 0) for each in names] or [0]:
        yield (entry.catalog, entry.oid, number), kind


def _named_in(snapshot: Snapshot, entry: Entry, *expressions: str, column: str = "") -> _Targets:
    """Depend on the types and sequences in stored SQL. Only the original shows a cast to a domain."""
    for sql in filter(None, expressions):
        original = template_for(entry.table.originals, "" if entry.kind == "view" else sql, column)
        types = [x.oid for x in enums_in(sql)] + [
            int(x.name) for x in mentions_in(original) if x.kind == "type"
        ]
        yield from ((("pg_type", oid, 0), "n") for oid in types if oid in snapshot.by_oid)
        yield from (
            (("pg_class", oid, 0), "n") for oid in map(snapshot.sequences.get, sequences_in(sql)) if oid
        )


def _of_index(snapshot: Snapshot, entry: Entry, part: Unique | Index) -> _Targets:
    if isinstance(part, Unique) and not part.is_index:
        yield ("pg_constraint", entry.oid_of("constraint", part.name), 0), "i"
        return
    index = index_of(part)
    yield from _columns(entry, index.columns, "a")
    if not any(index.key_columns + index.included):
        yield from _columns(entry, (), "a")
    yield from _named_in(snapshot, entry, *index.keys, index.where)


def _of_constraint(snapshot: Snapshot, entry: Entry, constraint: Unique | Check | ForeignKey) -> _Targets:
    names = () if entry.kind == "type" else constraint.columns
    yield from _columns(entry, names + (constraint.included if isinstance(constraint, Unique) else ()), "a")
    yield from _named_in(snapshot, entry, *expressions_of(constraint))
    if isinstance(constraint, Check) and names:
        yield from _columns(entry, names, "n")
    if isinstance(constraint, ForeignKey) and (target := referenced(snapshot, constraint)):
        yield from ((("pg_class", target["confrelid"], number), "n") for number in target["confkey"])
        if target["conindid"]:
            yield ("pg_class", target["conindid"], 0), "n"


def _of_default(snapshot: Snapshot, entry: Entry, column: ColumnDef) -> _Targets:
    yield from _columns(entry, [column.name], "i" if column.generated else "a")
    if names := columns_in(column.generated):
        yield from _columns(entry, names, "n")
    yield from _named_in(snapshot, entry, column.default, column.generated, column=column.name)
    if column.has_sequence:
        yield ("pg_class", snapshot.sequences[Sequence(entry.table, column).name], 0), "n"


def _of_view(snapshot: Snapshot, entry: Entry) -> _Targets:
    yield from ((("pg_class", entry.oid, 0), kind) for kind in "in")
    yield from _named_in(snapshot, entry, entry.table.view)
    for source in entry.table.view_sources:
        if used := snapshot.entries.get(source.table):
            yield from _columns(used, source.columns, "n")
    for table in grouped_by_key(entry.table, snapshot.schemas):
        if used := snapshot.entries.get(table.name):
            yield ("pg_constraint", used.oid_of("constraint", table.key_name), 0), "n"
