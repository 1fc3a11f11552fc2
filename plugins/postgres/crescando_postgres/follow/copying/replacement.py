"""One round of new copies and drops, from which a table with a problem is left out."""

from collections.abc import Mapping, Sequence, Set
from typing import NamedTuple

from crescando import TableSchema
from crescando.catalog.names import RESTORED
from crescando.errors import StatementError
from crescando_postgres.follow.copying.remainders import Remainder
from crescando_postgres.follow.definitions.publication import Table
from crescando_postgres.follow.derived.views import awaited_version, oid_of
from crescando_postgres.follow.problems import FollowError
from crescando_postgres.follow.schema.mapping import Mapper
from crescando_postgres.mirror import HiddenCopy, Mirror

_AWAITED = "its partitioning has changed, and its new definition has yet to arrive"


class Succession(NamedTuple):
    """A table becomes a view with this `version`, which reads the published table with the OID `source`."""

    source: int
    version: str


class Replacement:
    """Replaces the followed tables ``leaving``, given as names by OID, with copies of ``arriving``.

    A table that is copied again is among both. If it has a problem, it keeps its name and its rows, which can
    in turn exclude others. With ``stops_all``, any problem is raised instead, except those of materialized
    views, which the publication does not ask for. ``materialized`` has the OIDs of the stored ones.

    ``successions`` has the leaving tables that become views instead of being dropped.
    ``withheld`` has the problems of those that stay, even with ``stops_all``.

    Attributes
    ----------
    problems : dict of int to str
        By OID, the cause and the fix for each table that is left out.
    rejected : dict of Table to str
        The materialized views among them whose types or values the store cannot take.
    targets : dict
        The hidden table of each arriving one, after `stage`.
    remainders : dict of int to Remainder
        By OID, the arriving tables that keep some rows. The caller sets it before `stage`, which removes
        those whose rows the store cannot select.
    """

    def __init__(
        self,
        mirror: Mirror,
        mapper: Mapper,
        leaving: Mapping[int, str],
        arriving: Sequence[Table],
        *,
        stops_all: bool,
        successions: Mapping[int, Succession] = {},
        withheld: Mapping[int, str] = {},
        materialized: Set[int] = frozenset(),
    ) -> None:
        self._mirror, self._mapper, self._stops_all = mirror, mapper, stops_all
        self.leaving = {oid: name for oid, name in leaving.items() if oid not in withheld}
        self.problems = {oid: withheld[oid] for oid in leaving if oid in withheld}
        self.targets: dict[Table, HiddenCopy] = {}
        self.oids = {*leaving, *(each.oid for each in arriving)}
        self._arriving = {each.oid: each for each in arriving}
        self.remainders: dict[int, Remainder] = {}
        self.rejected: dict[Table, str] = {}
        self._successions, self._materialized = successions, materialized
        views = {oid_of(version): name for name, version in mirror.entries.views().items()}
        self._views = {
            each.oid: each.stored_name for each in arriving if views.get(each.oid) == each.stored_name
        }
        """The arriving tables that have been views, as partitions or their parents."""
        self._check_tables()
        for view, problem in mapper.prepare(self.arriving, mirror).items():
            self.rejected[view] = problem
            self._exclude(view.oid, problem)
        self._schemas = {each.oid: mapper.table(each) for each in self.arriving}
        self._settle()

    @property
    def arriving(self) -> list[Table]:
        """The tables that are still to be copied."""
        return list(self._arriving.values())

    @property
    def needs_source(self) -> bool:
        """Whether any rows must be read from the source."""
        return any(oid not in self.remainders or self.remainders[oid].copied for oid in self._arriving)

    @property
    def is_optional(self) -> bool:
        """Whether it concerns only materialized views."""
        return self.leaving.keys() <= self._materialized and all(x.is_materialized for x in self.arriving)

    def stage(self, *, keeps_grants: bool = True) -> None:
        """Create the hidden tables. They take over the privileges of the same OID, or else of their name."""
        copies = self._mirror.stage_all([self._schemas[oid] for oid in self._arriving])
        self.targets = dict(zip(self.arriving, copies, strict=True))
        for table, target in self.targets.items():
            if keeps_grants:
                restored = table.stored_name if table.stored_name in self._mapper.restored else ""
                target.predecessor = self.leaving.get(table.oid) or self._views.get(table.oid, restored)
            if remainder := self.remainders.get(table.oid):
                try:
                    target.copy_rows_outside(remainder.removed)
                except StatementError:
                    del self.remainders[table.oid]

    def exclude(self, problems: Mapping[int, str], rejected: Set[int] = frozenset()) -> None:
        """Leave out the tables whose copies have failed; see `Copied`."""
        self.rejected |= {self._arriving[oid]: problems[oid] for oid in rejected}
        for oid, problem in problems.items():
            self._exclude(oid, problem)
        self._settle()
        excluded = [table for table in self.targets if table.oid not in self._arriving]
        self._mirror.discard([self.targets.pop(table) for table in excluded])

    def apply(self) -> list[str]:
        """Have the mirror's next flush publish the copies; return the names that it drops."""
        successors = {each.stored_name for each in self.arriving}
        vacated = {oid: name for oid, name in self.leaving.items() if name not in successors}
        views = {
            name: self._successions[oid].version for oid, name in vacated.items() if oid in self._successions
        }
        self._mirror.replace_with_views(views | self._restored_partitions(), _AWAITED)
        dropped = sorted(set(vacated.values()) - views.keys())
        for name in dropped:
            self._mirror.drop(name)
        while self.targets:
            self._mirror.adopt(self.targets.popitem()[1])
        return dropped

    def _restored_partitions(self) -> dict[str, str]:
        """Return the versions of the views for arriving partitions that a backup has as tables."""
        catalog, restored = self._mapper.session.schemas(), self._mapper.restored
        return {
            name: awaited_version(partition.oid, ())
            for table in self.arriving
            for partition in table.partitions
            if (name := partition.stored_name) in restored
            and name in catalog
            and RESTORED in dict(catalog[name].options)
        }

    def discard(self) -> None:
        """Drop the hidden tables that were not applied."""
        self._mirror.discard(list(self.targets.values()))
        self.targets = {}

    def _exclude(self, oid: int, problem: str) -> None:
        table = self._arriving.get(oid)
        is_materialized = table.is_materialized if table else oid in self._materialized
        if self._stops_all and not is_materialized:
            raise FollowError(problem)
        self.problems.setdefault(oid, problem)
        # After a change of the source, a leaving table can have the OID of an unrelated view.
        if not is_materialized or oid in self._materialized:
            self.leaving.pop(oid, None)
        self._arriving.pop(oid, None)

    def _settle(self) -> None:
        n_problems = -1
        while n_problems != len(self.problems):
            n_problems = len(self.problems)
            self._check_tables()
            self._check_views()
            for oid, succession in self._successions.items():
                if oid in self.leaving and succession.source in self.problems:
                    self._exclude(oid, self.problems[succession.source])

    def _check_tables(self) -> None:
        free, by_name = {*self.leaving.values(), *self._views.values()}, dict[str, list[Table]]()
        for table in self.arriving:
            namesakes = by_name.setdefault(table.stored_name, [])
            try:
                self._mapper.check([*namesakes, table], free)
            except FollowError as error:
                self._exclude(table.oid, str(error))
            else:
                namesakes.append(table)

    def _check_views(self) -> None:
        successors: dict[str, TableSchema] = {x.stored_name: self._schemas[x.oid] for x in self.arriving}
        for oid, name in (self.leaving | self._views).items():
            if name not in successors and (oid in self._successions or oid in self._views):
                continue
            if views := self._mirror.views_in_the_way(name, successors.get(name)):
                change = "has dropped or changed a column of" if name in successors else "no longer publishes"
                cause = f"the source {change} table {name}"
                if oid in self._views:
                    cause = f"the table that replaces view {name} does not store one of its columns"
                self._exclude(oid, f"{cause}, which view {views[0].name} needs; drop that view")
