"""Find what would not arrive, by following the source's definitions, without rows, into a scratch store."""

from collections.abc import Set
from contextlib import closing
from typing import NamedTuple

import crescando
from crescando_postgres.follow.changes.values import convert_changed
from crescando_postgres.follow.connection.driver import Link
from crescando_postgres.follow.copying.replacement import Replacement
from crescando_postgres.follow.definitions.contents import Contents
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import KINDS, read_relations
from crescando_postgres.follow.derived.objects import Objects
from crescando_postgres.follow.derived.partition_views import partitions_as_views
from crescando_postgres.follow.derived.views import Followed
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.follow.schema.records import Note
from crescando_postgres.follow.schema.source_settings import read_settings, zone_doubts
from crescando_postgres.follow.status import Omission
from crescando_postgres.mirror import Mirror

_NAME = "check"


class Rehearsal(NamedTuple):
    """The tables that would arrive, why the others would be refused, and the further omissions."""

    tables: list[Table]
    refused: dict[Table, str]
    omissions: list[Omission]


def rehearse(link: Link, contents: Contents, as_text: Set[str]) -> Rehearsal:
    """Take the steps of a first copy that need no replication slot."""
    with crescando.open() as scratch, closing(Mirror(scratch, _NAME, convert_changed)) as mirror:
        mapper, published = Mapper(scratch, as_text, is_quiet=True), contents.tables
        mapper.collations.check(link, published.values())
        settings = read_settings(link)
        mirror.note, mirror.settings = Note("", "").encode(), settings.values
        copies = Replacement(mirror, mapper, {}, list(published.values()), stops_all=False)
        copies.stage()
        copies.apply()
        mirror.flush(1)
        relations = read_relations(link)
        relations |= partitions_as_views(relations, copies.arriving)
        followed = Followed({each.oid: each for each in copies.arriving}, {}, set(), set(), published)
        objects = Objects(scratch, mirror, mapper, link, _NAME)
        omissions = objects.update(relations, followed, copies.problems.keys())
    omissions += [*contents.omissions, *settings.doubts, *zone_doubts(link, settings.values["timezone"])]
    refused = {published[oid]: problem for oid, problem in copies.problems.items()}
    for view in [each for each in refused if each.is_materialized]:
        omissions.append(Omission(KINDS["m"], str(view), refused.pop(view)))
    return Rehearsal(copies.arriving, refused, omissions)
