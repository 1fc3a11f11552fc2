"""Maintains what an entry records only for reflection: its `comments` and its `originals`."""

from collections.abc import Iterable

from msgspec.structs import replace

from crescando.catalog.constraints import Check, Unique
from crescando.catalog.originals import Original, after_type_change
from crescando.catalog.user_types import Domain, EnumType
from crescando.schema import TableSchema


def parts_of(entry: TableSchema) -> set[tuple[str, str]]:
    """Return the kind and name of whatever can have a comment. Both are empty for the entry itself."""
    found = {("", ""), *(("column", each) for each in entry.column_names)}
    found |= {(kind, entry.key_name) for kind in ("constraint", "index") if entry.declared_key}
    found |= {("sequence", each.name) for each in entry.columns if each.identity}
    found |= {("index", each.name) for each in entry.indexes}
    for each in (*entry.constraints, *getattr(entry.defined_type, "checks", ())):
        if isinstance(each, Unique):
            found.add(("index", each.name))
        if not (isinstance(each, Unique) and each.is_index):
            found.add(("constraint", each.name))
    return found


def _expressions_of(entry: TableSchema) -> set[tuple[str, str]]:
    """Return what an `Original` can belong to."""
    indexes = [*entry.indexes, *(x.index for x in entry.constraints if isinstance(x, Unique))]
    checks = (*entry.constraints, *getattr(entry.defined_type, "checks", ()))
    return {
        ("", ""),
        *(
            (x.name, x.default or x.generated or (x.domain.default if x.domain else ""))
            for x in entry.columns
        ),
        *(("", each.expression) for each in checks if isinstance(each, Check)),
        *(("", sql) for each in indexes for sql in (*each.keys, each.where)),
    }


def with_originals(entry: TableSchema, originals: Iterable[Original]) -> TableSchema:
    """Add those originals of a statement that belong to expressions of the entry."""
    known = _expressions_of(entry)
    added = [each for each in originals if each[:2] in known]
    return replace(entry, originals=tuple({x[:2]: x for x in (*entry.originals, *added)}.values()))


def without_dropped(old: TableSchema, new: TableSchema) -> TableSchema:
    """Remove the remarks and grants on what a change drops. A restore records remarks before constraints."""
    if not (new.comments or new.originals or new.acls):
        return new
    parts, expressions = parts_of(old) - parts_of(new), _expressions_of(old) - _expressions_of(new)
    return replace(
        new,
        comments=tuple(each for each in new.comments if each[:2] not in parts),
        acls=tuple(each for each in new.acls if each[:2] not in parts),
        originals=tuple(each for each in new.originals if each[:2] not in expressions),
    )


def with_comments_moved(entry: TableSchema, old: str, new: str) -> TableSchema:
    """Follow the new name of a constraint or index."""
    comments = (
        (kind, new if name == old and kind in ("constraint", "index") else name, comment)
        for kind, name, comment in entry.comments
    )
    return replace(entry, comments=tuple(comments))


def with_type_changed(entry: TableSchema, old: EnumType | Domain, new: EnumType | Domain) -> TableSchema:
    """Follow a new OID of a type, and the new name of one of its labels or checks."""
    before, after = (
        {*x.labels} if isinstance(x, EnumType) else {y.name for y in x.checks} for x in (old, new)
    )
    names = dict(zip(before - after, after - before, strict=False))
    for name in names if entry.defined_type == old else ():
        entry = with_comments_moved(entry, name, names[name])
    return replace(entry, originals=after_type_change(entry.originals, old.oid, new.oid, names))
