"""Mark the tables and views whose answers lack rows that their names have on the source."""

from collections.abc import Collection, Iterable, Mapping
from contextlib import suppress
from math import inf
from time import time

from crescando import Session
from crescando.catalog.names import GENERATED_VIEW
from crescando.catalog.sources import Gap, gap_of
from crescando.errors import RefusedError
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.definitions.relations import Relation, leaves
from crescando_postgres.mirror import Mirror

_MIGRATING = "is behind its source until its new definition is applied"


class Gaps:
    """The `Gap` of each entry that one mirror affects. `since` is the earliest time of any.

    The caller sets `refreshed` to the materialized views that await a new copy, and `migrating` to the
    tables that await other columns, both by OID.
    """

    def __init__(self, store: Session, mirror: Mirror) -> None:
        self._store, self._entries = store, mirror.entries
        self._awaited: set[int] = set()
        self.since = inf
        self.refreshed: set[int] = set()
        self.migrating: set[int] = set()

    def await_definitions(self, names: Iterable[str]) -> None:
        """Mark the tables and views whose DDL follows the rows that are about to be stored."""
        self._mark(dict.fromkeys(names, Gap(_MIGRATING, time())))

    def await_partitions(self, new: Iterable[Table], relations: Mapping[int, Relation]) -> None:
        """Mark the parents of the partitions among some new tables."""
        oids = {each.oid for each in new if each.links}
        if not oids <= self._awaited:
            self._mark(self._of_parents(relations, oids))
        self._awaited = oids

    def update(
        self, relations: Mapping[int, Relation], tables: Iterable[Table], new: Collection[int]
    ) -> None:
        """Set and remove all marks. ``tables`` are the current ones, and the ``new`` ones are awaited."""
        gaps: dict[str, Gap | None] = dict.fromkeys(self._entries.views())
        for each in relations.values():
            if each.gap and each.stored_name in gaps:
                gaps[each.stored_name] = Gap(each.gap, 0)
            elif each.oid in new:  # A view keeps its mark until the table that replaces it has arrived.
                gaps.pop(each.stored_name, None)
        gaps |= self._of_parents(relations, new)
        for table in tables:
            gaps[table.stored_name] = Gap(table.gap, 0) if table.gap else None
            if table.oid in self.refreshed:
                gaps[table.stored_name] = Gap("is behind its source until its refresh is copied", time())
            elif table.oid in self.migrating:
                del gaps[table.stored_name]  # It keeps any mark.
        names = {each.stored_name for each in relations.values()}
        for view, former in self._entries.reunite_views().items():
            taken = sorted({each.removesuffix(GENERATED_VIEW) for each in former} & names)
            gaps.setdefault(view, None)
            if taken:
                reason = f'reads the table that the source has renamed from "{taken[0]}", not its successor'
                gaps[view] = Gap(f"{reason}; publish that, or replace the view", time())
        self._mark(gaps)
        catalog = self._store.schemas()
        marked = (gap_of(catalog[name]) for name in gaps if name in catalog)
        self.since = min((each.since for each in marked if each and each.since), default=inf)

    def _of_parents(self, relations: Mapping[int, Relation], new: Collection[int]) -> dict[str, Gap]:
        found, own = {}, self._entries.views()
        for parent in relations.values():
            if parent.kind == "p" and parent.stored_name in own:
                missing = [relations[x] for x in leaves(parent, relations) if x in new and x in relations]
                if missing:
                    found[parent.stored_name] = Gap(
                        f"lacks partition {missing[0]} until that is copied", time()
                    )
        return found

    def _mark(self, gaps: Mapping[str, Gap | None]) -> None:
        catalog = self._store.schemas()
        for name, gap in gaps.items():
            if name in catalog:
                old = gap_of(catalog[name])
                new = gap._replace(since=old.since) if gap and old and gap.since and old.since else gap
                if new != old:
                    with suppress(RefusedError):  # The next update tries again.
                        self._entries.set_gap(name, new)
