"""Check a source's prerequisites, and one of its publications or the one that it could have."""

import threading
from collections.abc import Collection, Iterable, Iterator, Set
from itertools import chain, count

from crescando.sql.printer import quoted as literal
from crescando_postgres.follow.connection import source
from crescando_postgres.follow.connection.acknowledgments import lacks_standby
from crescando_postgres.follow.connection.driver import Address, Link, Secret
from crescando_postgres.follow.definitions.contents import contents_of
from crescando_postgres.follow.definitions.publication import Table, publication_problem, read_assumed
from crescando_postgres.follow.definitions.relations import read_relations
from crescando_postgres.follow.definitions.unpublished import unpublished_partitions
from crescando_postgres.follow.follower import check_as_text, check_name
from crescando_postgres.follow.preflight.privileges import as_granted, grants, needing_grants
from crescando_postgres.follow.preflight.proposal import (
    Repairs,
    correction,
    creation,
    find_repairs,
    publishable,
    script,
)
from crescando_postgres.follow.preflight.rehearsal import Rehearsal, rehearse
from crescando_postgres.follow.preflight.report import Report
from crescando_postgres.follow.preflight.sizing import estimate_bytes
from crescando_postgres.follow.problems import FollowError
from crescando_postgres.follow.status import Omission

_DEFAULT_NAME = "live"

_SPARE = 2
"""A follower needs a slot and a WAL sender for its stream, and one more of each for a later copy."""


def check(
    url: str, publication: str | None = None, *, password: Secret = None, as_text: Iterable[str] = ()
) -> Report:
    """Report what following a database would need and give, without changing it.

    Unless ``publication`` names an existing one, the report proposes one of all tables that can be followed.

    Raises
    ------
    FollowError
        If an argument is invalid, or the source is unreachable.
    """
    if publication is not None:
        check_name(publication)
    address, columns = Address(url, password), frozenset([as_text] if isinstance(as_text, str) else as_text)
    with Link(address, threading.Event()) as link:
        link.run("SET default_transaction_read_only = on")
        unmet = list(_unmet(link, address))
        if publication is not None and (problem := publication_problem(link, publication)):
            unmet.append(problem)
        existing = {name for [name] in link.run("SELECT pubname FROM pg_publication")}
        name = publication or _unused_name(existing)
        definitions = read_assumed(link, name if name in existing else None)
        check_as_text(columns, definitions)
        broken = [each for table in definitions for each in table.identities if each.problem]
        partitions = _missing_partitions(link, name, definitions) if name in existing else []
        repairs = find_repairs(
            link, broken + [x for each in partitions for x in each.identities if x.problem]
        )
        if name not in existing and repairs.needs_generated:
            definitions = read_assumed(link, None, has_generated=True)
        unreadable = needing_grants(definitions, is_proposed=name not in existing)
        definitions = as_granted(definitions, unreadable)
        if name in existing:
            rehearsal = rehearse(link, contents_of(definitions), columns)
            statements = correction(name, repairs, partitions)
        else:
            definitions, rehearsal = _propose(link, definitions, repairs, columns)
            statements = creation(name, definitions, repairs) if rehearsal.tables else []
        [[user]] = link.run("SELECT current_user")
        granted = [unreadable[oid] for each in rehearsal.tables for oid, _ in each.files if oid in unreadable]
        unmet += (f"the source's user cannot read table {each}; run the GRANT below" for each in granted)
        granted += (each for each in partitions if not each.is_readable)
        refused = {str(table): problem for table, problem in rehearsal.refused.items()}
        omissions = [each for each in rehearsal.omissions if each.name not in refused]
        if name in existing or not rehearsal.tables:
            unmet += refused.values()
        else:
            omissions += (Omission("table", *each) for each in refused.items())
        notes = list(_notes(link, definitions, repairs))
        if partitions:
            notes.append("The SQL publishes missing partitions in full; remove those that must stay private.")
        if not (name in existing or rehearsal.tables):
            notes.append("No table can be followed, so no publication is proposed.")
        return Report(
            publication=name,
            is_proposed=name not in existing,
            prerequisites=tuple(unmet),
            identity_problems=dict(sorted((each.name, each.problem) for each in broken)),
            omissions=tuple(sorted(omissions)),
            table_bytes={str(each): estimate_bytes(link, each) for each in rehearsal.tables},
            statements=tuple(script(grants(granted, user) + statements)),
            notes=tuple(notes),
        )


def _missing_partitions(link: Link, publication: str, definitions: Collection[Table]) -> list[Table]:
    """Return the definitions that the `unpublished_partitions` would have in a publication."""
    members = [each for each in definitions if each.is_member]
    oids = set(chain.from_iterable(unpublished_partitions(read_relations(link), members).values()))
    if not oids:
        return []
    generated = link.run(
        f"SELECT to_jsonb(p) ->> 'pubgencols' FROM pg_publication p WHERE pubname = {literal(publication)}"
    )
    return [each for each in read_assumed(link, None, has_generated=generated == [["s"]]) if each.oid in oids]


def _unused_name(existing: Set[str]) -> str:
    names = chain([_DEFAULT_NAME], (f"{_DEFAULT_NAME}_{number}" for number in count(2)))
    return next(each for each in names if each not in existing)


def _unmet(link: Link, address: Address) -> Iterator[str]:
    """Yield the problems of the server and the role."""
    try:
        source.check_settings(link)
    except FollowError as error:
        yield str(error)
    if problem := lacks_standby(link):
        yield problem
    users = {"max_replication_slots": "pg_replication_slots", "max_wal_senders": "pg_stat_replication"}
    for setting, view in users.items():
        [[limit, used]] = link.run(f"SELECT current_setting('{setting}'), count(*) FROM {view}")
        if int(limit) < (needed := int(used) + _SPARE):
            yield f"a new follower needs {setting} of at least {needed}; raise it and restart the source"
    try:
        Link(address, threading.Event(), is_replication=True).close()
    except FollowError as error:
        yield str(error)


def _propose(
    link: Link, everything: list[Table], repairs: Repairs, as_text: Set[str]
) -> tuple[list[Table], Rehearsal]:
    """Return the definitions of the largest safe publication that a follower accepts, and its rehearsal."""
    excluded = {each.oid for each in repairs.impossible}
    definitions = publishable(everything, excluded)
    rehearsal = rehearse(link, contents_of(definitions), as_text)
    if refused := rehearsal.refused:
        definitions = publishable(everything, excluded | {oid for each in refused for oid, _ in each.files})
        rehearsal = rehearse(link, contents_of(definitions), as_text)._replace(refused=refused)
    return definitions, rehearsal


def _notes(link: Link, definitions: Collection[Table], repairs: Repairs) -> Iterator[str]:
    if link.run("SHOW max_slot_wal_keep_size") == [["-1"]]:
        yield "Set max_slot_wal_keep_size, or the slot of a stopped follower can fill the source's disk."
    if repairs.statements:
        yield "ALTER TABLE briefly locks its table. With the identity FULL, the source logs whole old rows."
    for each in repairs.impossible:
        yield f"The SQL cannot give {each.name} a usable identity; do not publish it until that is fixed."
    roots = {each.root for each in definitions if each.is_member}
    for table in definitions:
        if table.is_partitioned and table.oid in roots:
            if not table.index or table.has_identity_index:
                yield f"A new partition of {table} inherits no replica identity; set one when you create it."
            if not table.is_covered:
                yield f"A new partition of {table} must be added to the publication."
