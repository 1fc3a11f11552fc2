"""The rows of ``pg_constraint``."""

from collections.abc import Iterator

from crescando.catalog.constraints import Check, ForeignKey, Unique
from crescando_postgres.catalog.entries import Entry
from crescando_postgres.catalog.introspection import expression_reference
from crescando_postgres.catalog.relations import Row, rows_of
from crescando_postgres.catalog.snapshot import Snapshot

_ACTIONS = {"no action": "a", "restrict": "r", "cascade": "c", "set null": "n", "set default": "d"}


def _constraint(entry: Entry, oid: int, constraint: Unique | Check | ForeignKey, letter: str) -> Row:
    is_enforced = constraint.is_enforced or bool(entry.table.followed)  # The source enforces it.
    row = {
        "oid": oid,
        "conname": constraint.name,
        "connamespace": entry.namespace_oid,
        "contype": letter,
        "convalidated": is_enforced and (isinstance(constraint, Unique) or constraint.is_valid),
        "conenforced": is_enforced,
        **dict.fromkeys(("confupdtype", "confdeltype", "confmatchtype"), " "),
        "conislocal": True,
    }
    if not isinstance(constraint, Check):
        row.update(
            condeferrable=constraint.is_deferrable, condeferred=constraint.is_deferred, connoinherit=True
        )
    if entry.kind == "type":
        return row | {"contypid": entry.oid}
    return row | {"conrelid": entry.oid, "conkey": [entry.numbers[x] for x in constraint.columns] or None}


@rows_of("pg_constraint", "entry")
def _keys_and_checks(entry: Entry) -> Iterator[Row]:
    for oid, each in entry.each("constraint"):
        if isinstance(each, Check):
            yield _constraint(entry, oid, each, "c") | {"conbin": expression_reference(oid)}
        elif isinstance(each, Unique):
            letter = "p" if each.name == entry.table.key_name else "u"
            yield _constraint(entry, oid, each, letter) | {"conindid": entry.oid_of("index", each.name)}


@rows_of("pg_constraint", "snapshot")
def _foreign_keys(snapshot: Snapshot) -> Iterator[Row]:
    for oid, (table, _, key) in snapshot.parts.items():
        if isinstance(key, ForeignKey):
            row = _constraint(entry := snapshot.entries[table.name], oid, key, "f")
            row.update(confupdtype=_ACTIONS[key.on_update], confdeltype=_ACTIONS[key.on_delete])
            row["confmatchtype"] = "f" if key.is_match_full else "s"
            row["confdelsetcols"] = [entry.numbers[name] for name in key.cleared] or None
            yield row | referenced(snapshot, key)


def referenced(snapshot: Snapshot, key: ForeignKey) -> Row:
    """Return the columns that describe a foreign key's target. The store lets the key precede that table."""
    if (target := snapshot.entries.get(key.table)) is None or not {*key.references} <= target.numbers.keys():
        return {}
    names = key.references or target.table.unique_key
    indexes = (
        x
        for x, y in target.each("index")
        if isinstance(y, Unique) and y.is_on_columns and {*y.columns} == {*names}
    )
    return {
        "confrelid": target.oid,
        "confkey": [target.numbers[x] for x in names],
        "conindid": next(indexes, 0),
    }
