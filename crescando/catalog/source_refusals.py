"""Refuses the statements whose results can differ from those on a source, for another reason than lag.

A *cause* is a string of the form ``problem; fix``. Its fix also becomes the hint of the error.
"""

from collections.abc import Mapping

from crescando.catalog.names import DATABASE, GENERATED_VIEW, OWNER_RESTRICTED, ROW_SECURITY
from crescando.catalog.source_objects import Caveats, objects_of
from crescando.catalog.sources import (
    SessionDefaults,
    gap_of,
    is_generated_view,
    is_partitioned,
    mirror_entries,
    source_settings,
)
from crescando.errors import PostgresError
from crescando.schema import TableSchema


def refusal(cause: str, sqlstate: str = "0A000") -> PostgresError:
    """Return the error for a cause. Its message keeps the fix, since many clients hide hints."""
    fix = cause.rpartition("; ")[2]
    return PostgresError(sqlstate, cause, hint=f"{fix[0].upper()}{fix[1:]}.")


def require_unset(catalog: Mapping[str, TableSchema], database: str, name: str) -> None:
    """Refuse to report a setting as absent if the source may have it."""
    defaults = SessionDefaults.of(source_settings(catalog, database))
    if name in defaults.values:
        raise refusal(f'the source has set "{name}" since this session began; connect again', "55000")
    is_unlisted = defaults.is_complete and "." in name and name not in defaults.unread
    is_probed = any(name in objects_of(each).unset_settings for each in mirror_entries(catalog, DATABASE))
    if defaults.values and not (is_unlisted or is_probed):
        problem = f'the parameter "{name:.200}" is not set here, but may be on the source'
        raise refusal(f"{problem}; set it for this session or role", "55000")


def require_faithful(
    catalog: Mapping[str, TableSchema], entry: TableSchema, *, is_only: bool = False
) -> None:
    """Refuse a table or view that differs from its source, or reads one that does.

    `is_only` means that the statement reads it with ``ONLY``, and so needs no rows of its children.
    """
    pending, seen = [(entry, is_only)], set[tuple[str, bool]]()
    for each, omits_children in pending:
        if (each.name, omits_children) in seen:
            continue
        seen.add((each.name, omits_children))
        if omits_children and (not each.view or is_partitioned(each)):
            continue
        caveats = Caveats.of(each)
        _require_same(each, caveats)
        for source in (catalog[x.table] for x in each.view_sources if x.table in catalog):
            if is_generated_view(each):
                pending.append((source, omits_children))
            else:
                table = catalog.get(source.name.removesuffix(GENERATED_VIEW), source)
                pending.append((source, table.stable_id in caveats.without_children))


def _require_same(entry: TableSchema, caveats: Caveats) -> None:
    name = entry.name.removesuffix(GENERATED_VIEW)
    if (ROW_SECURITY, OWNER_RESTRICTED) in entry.options:
        problem = f'row-level security restricts the owner of view "{name}" on the source, but not here'
        raise refusal(f"{problem}; replace the view with a local one that filters its rows", "42501")
    if (gap := gap_of(entry)) and not gap.since:
        raise refusal(f'{entry.kind} "{name}" {gap.reason}', "55000")
    if caveats.differences:
        raise refusal(f'in "{name}", {min(caveats.differences)}')
