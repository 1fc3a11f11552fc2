"""The tables of the `constraints` world, and what must hold in every snapshot of them.

The checks state the constraints directly, and share no code with their enforcement.
"""

from collections import Counter
from collections.abc import Iterator, Mapping, Sequence
from typing import Any

from crescando.catalog.constraints import Check, ForeignKey, Identity, Unique
from crescando.routing.catalog import Catalog
from crescando.schema import ColumnDef, DataType, TableSchema

Tables = Mapping[str, Sequence[tuple[Any, ...]]]
"""The rows of each table: three columns, the tag of the writing statement and, at times, `ADDED_VALUE`."""

TAG = 3

ADDED_VALUE = 7
"""The default of the column that DDL adds and drops."""

REJECTED_KEY = 1 << 60
"""An identity key that only rejected and rolled-back rows supply."""


def _columns(first: ColumnDef, *names: str) -> tuple[ColumnDef, ...]:
    return first, *(ColumnDef(name, DataType.INT64) for name in (*names, "tag"))


_KEY = ColumnDef("k", DataType.INT64, False)
_IDENTITY = ColumnDef("k", DataType.INT64, False, identity=Identity())
SCHEMAS = (
    TableSchema(
        "parents", _columns(_KEY, "u", "n"), "k", ("k",), constraints=(Unique(("u",)), Check('"n" >= 0'))
    ),
    TableSchema(
        "children",
        _columns(_KEY, "owner", "sponsor"),
        "k",
        ("k",),
        constraints=(
            ForeignKey(("owner",), "parents", on_delete="cascade", on_update="cascade"),
            ForeignKey(("sponsor",), "parents", ("u",), on_delete="set null"),
        ),
    ),
    TableSchema(
        "notes",
        _columns(_IDENTITY, "child", "page"),
        "k",
        constraints=(ForeignKey(("child",), "children"), Unique(("child", "page"))),
    ),
    # No statement deletes its rows, and no constraint would reject a repeated key.
    TableSchema(
        "entries",
        _columns(_IDENTITY, "previous", "n"),
        "k",
        constraints=(Check('"n" >= 0'), Unique(("tag",)), ForeignKey(("previous",), "entries", ("tag",))),
    ),
)
NAMES = tuple(each.name for each in SCHEMAS)

OPTIONAL_CONSTRAINTS = {
    "parents": {"small": "CHECK (n < 5)", "distinct_n": "UNIQUE (n)"},
    "children": {"one_each": "UNIQUE (owner)"},
    "notes": {"paged": "FOREIGN KEY (page) REFERENCES parents"},
}
"""By table, the constraints that one statement adds or drops together."""


def broken_constraints(tables: Tables, declared: frozenset[str] = frozenset()) -> Iterator[str]:
    """Describe each constraint that the rows violate; `declared` names the optional ones that exist."""
    parents, children, notes, entries = (tables.get(name, ()) for name in NAMES)

    def values(rows: Sequence[tuple[Any, ...]], *indices: int, name: str = "") -> list[tuple[Any, ...]]:
        rows = rows if not name or name in declared else ()
        return [each for row in rows if None not in (each := tuple(row[at] for at in indices))]

    unique = {
        "parents.k": values(parents, 0),
        "parents.u": values(parents, 1),
        "parents.n": values(parents, 2, name="distinct_n"),
        "children.owner": values(children, 1, name="one_each"),
        "notes": values(notes, 1, 2),
        "notes.k": values(notes, 0),
        "entries.k": values(entries, 0),
        "entries.tag": values(entries, TAG),
    }
    for name, found in unique.items():
        yield from (f"unique: {name} repeats {x}" for x, n_rows in Counter(found).items() if n_rows > 1)
    yield from (f"check: n is {n}" for (n,) in values([*parents, *entries], 2) if n < 0)
    yield from (f"check: parents.n is {n}" for (n,) in values(parents, 2, name="small") if n >= 5)
    for name, used, present in (
        ("children.owner", values(children, 1), values(parents, 0)),
        ("children.sponsor", values(children, 2), values(parents, 1)),
        ("notes.child", values(notes, 1), values(children, 0)),
        ("notes.page", values(notes, 2, name="paged"), values(parents, 0)),
        ("entries.previous", values(entries, 1), values(entries, TAG)),
    ):
        yield from (f"foreign key: {name} has {each}" for each in used if each not in present)


def broken_definitions(tables: Tables, declared: frozenset[str]) -> Iterator[str]:
    """Describe the traces of DDL that took effect in part."""
    for table, names in OPTIONAL_CONSTRAINTS.items():
        if 0 < len(declared.intersection(names)) < len(names):
            yield f"definition: table {table} has only some of {sorted(names)}"
    for table, rows in tables.items():
        added = {value for row in rows for value in row[TAG + 1 :]} - {ADDED_VALUE}
        yield from (f"default: the added column of {table} has {each}" for each in added)


def broken_counters(tables: Tables, catalog: Catalog) -> Iterator[str]:
    """Describe the counters that are behind a stored key, or have moved to a rejected one."""
    lasts = {each.table: each.last for each in catalog.counters}
    for table in (each for each in catalog.tables if each.name in tables and each.columns[0].identity):
        last, largest = lasts.get(table.id, 0), max((row[0] for row in tables[table.name]), default=0)
        if not largest <= last < REJECTED_KEY:
            yield f"identity: the counter of {table.name} is {last}, and its largest key {largest}"
