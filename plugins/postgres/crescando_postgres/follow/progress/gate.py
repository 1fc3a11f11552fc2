"""What every server of the store derives from the catalog's record of followed tables."""

import re
from collections.abc import Iterable, Iterator, Mapping
from contextlib import contextmanager
from time import time
from typing import NamedTuple

import crescando
from crescando.catalog.datatypes.temporal.datetime_strings import date_order
from crescando.catalog.names import DATABASE
from crescando.catalog.sources import (
    DEFAULTS_SETTING,
    OWN_SETTINGS,
    SessionDefaults,
    database_named,
    gap_of,
    source_settings,
)
from crescando.schema import sources_of
from crescando.sql.postgres.source_settings import ASSUMED, LOCALES
from crescando_postgres import mirror
from crescando_postgres.errors import PgError
from crescando_postgres.follow.progress import relay, tracker
from crescando_postgres.follow.progress.freshness import HINT, MAX_LAG
from crescando_postgres.follow.status import statuses

_MISSING_RELATION = re.compile(r'relation "(.+)" does not exist', re.DOTALL)
_OTHER_DATE_FORMATS = ("german", "sql", "postgres")

IGNORED = "ignored settings"
"""Among the defaults of a session, with the names of `ignored_settings`, separated by spaces."""


def session_defaults(
    catalog: Mapping[str, crescando.TableSchema], name: str, role: str = ""
) -> tuple[str, dict[str, str]]:
    """Return the database to which a name connects, and the settings that a role takes from its source."""
    if (database := database_named(catalog, name)) != DATABASE:
        return database, {}
    settings = source_settings(catalog, name)
    defaults = SessionDefaults.of(settings)
    given = settings | defaults.values | defaults.of_roles.get(role, {})
    values = {x: y for x, y in given.items() if x not in (*OWN_SETTINGS, DEFAULTS_SETTING, *ASSUMED)}
    if "datestyle" in values:
        values["datestyle"] = iso_style(values["datestyle"], settings["datestyle"].removeprefix("ISO, "))
    for setting, column in (("lc_collate", "datcollate"), ("lc_ctype", "datctype")):
        if locale := defaults.locale.get(column):
            values[setting] = locale
    if ignored := ignored_settings(settings, role):
        values[IGNORED] = " ".join(ignored)
    return database, values


def iso_style(style: str, order: str = "MDY") -> str:
    """Keep the order of a ``DateStyle``. The store prints dates only in the format ISO."""
    items = [each.strip().lower() for each in style.split(",")]
    others = [each for each in items if each not in _OTHER_DATE_FORMATS]
    implied = "DMY" if "german" in items else order
    return f"ISO, {date_order(','.join(['iso', *others]), implied) or implied}"


def ignored_settings(settings: Mapping[str, str], role: str) -> dict[str, str]:
    """Return the defaults of a role on a source that change answers, but that the store cannot apply."""
    defaults = SessionDefaults.of(settings)
    given = defaults.values | defaults.of_roles.get(role, {})

    def is_ignored(name: str, value: str) -> bool:
        if name == "datestyle":
            return any(each in value.lower() for each in _OTHER_DATE_FORMATS)
        if name == "extra_float_digits":
            return value not in ("1", "2", "3")
        if name in LOCALES:  # Only the database's formats are recorded.
            return value != settings[name]
        if ASSUMED.get(name) in ("on", "off"):
            return value.lower().startswith(("on", "t", "y", "1")) != (ASSUMED[name] == "on")
        return value.lower() != ASSUMED.get(name, value).lower()

    return {name: value for name, value in given.items() if is_ignored(name, value)}


class Sources(NamedTuple):
    """The publications that a statement reads, and the warnings about its tables that are behind.

    `behind` has its stalled tables and incomplete views, each with the Unix time since when, or 0.
    """

    publications: tuple[str, ...]
    behind: tuple[tuple[str, float], ...]
    warnings: list[PgError]

    def require_within(self, bound_s: float) -> None:
        """Raise if one of the entries that are `behind` exceeds a bound of the lag."""
        for problem, since in self.behind:
            if 0 < bound_s < time() - since:
                raise PgError("55000", f"{problem}, which {MAX_LAG} forbids", hint=HINT)


def sources_read(
    catalog: Mapping[str, crescando.TableSchema], used: Iterable[crescando.TableSchema | None]
) -> Sources:
    """Return the `Sources` of a statement that uses some entries."""
    named = [each for each in used if each is not None and (each.options or each.view)]
    if not named:
        return Sources((), (), [])
    tables = {each.name: each for each in (*named, *map(catalog.__getitem__, sources_of(catalog, named)))}
    publications, behind, warnings = tuple({each.followed for each in tables.values()} - {""}), [], []
    for name, entry in tables.items() if publications else ():
        subject = f'{entry.kind} "{name}"'
        if entry.stalled_at:
            message = f"{subject} is behind its source"
            warnings.append(PgError("01000", message, hint=HINT, severity="WARNING"))
            behind.append((message, 0.0))
        elif (gap := gap_of(entry)) and gap.since:
            warnings.append(PgError("01000", f"{subject} {gap.reason}", severity="WARNING"))
            behind.append((f"{subject} lacks rows of its source", gap.since))
    return Sources(publications, tuple(behind), warnings)


@contextmanager
def naming_omissions(store: crescando.Session, *, shows_reason: bool = False) -> Iterator[None]:
    """Add a hint to the error for an unknown relation, if the source has it or may have it."""
    try:
        yield
    except PgError as error:
        if error.sqlstate == "42P01" and (missing := _MISSING_RELATION.fullmatch(error.message)):
            error.hint = error.hint or _omission_hint(store, missing[1], shows_reason=shows_reason)
        raise


def _omission_hint(store: crescando.Session, name: str, *, shows_reason: bool) -> str:
    active = [each for each in statuses(store) if each.state != "standby"]
    for status in active:
        key = id(store), status.publication
        progress = tracker.active.get(key) or relay.received.get(key)
        for qualified, table in progress.pending.items() if progress else ():
            if name in (qualified, qualified.partition(".")[2]):
                hint = f"The source's table {qualified} is published, and its copy is pending."
                problem = status.table_problems.get(table) if shows_reason else None
                shown = f"why: {problem}" if problem else "the progress"
                return f"{hint} The view crescando_followers shows {shown}."
    for kind, qualified, reason in (omission for each in active for omission in each.omissions):
        if kind.endswith(("table", "view")) and name in (qualified, qualified.partition(".")[2]):
            hint = f"The source's {kind} {qualified} has not arrived. The view crescando_omissions shows why"
            return f"{hint}: {reason}." if shows_reason else f"{hint}."
    if not active and any(each.kind == "mirror" for each in store.schemas().values()):
        return "The view crescando_omissions of the follower's server lists what does not arrive."
    return ""


def is_copying(store: crescando.Session) -> bool:
    """Return whether the cached catalog has a publication without a complete copy."""
    return mirror.is_copying(store.schemas())


@contextmanager
def awaiting_copy(catalog: Mapping[str, crescando.TableSchema]) -> Iterator[None]:
    """Turn the error for an unknown name into 57P03, since the tables are hidden until they are complete."""
    try:
        yield
    except PgError as error:
        if error.sqlstate in ("42P01", "3F000", "42883") and mirror.is_copying(catalog):
            hint = "Try again later. The view crescando_followers shows the progress."
            raise PgError(
                "57P03", "the first copy of the source database is not complete", hint=hint
            ) from None
        raise
