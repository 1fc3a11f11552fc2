"""Derive from a statement the tables that it can change, the keys to verify, and the columns to fence."""

from collections.abc import Collection, Iterator, Mapping
from dataclasses import dataclass, field
from typing import NamedTuple

from crescando.catalog.constraints import Constraint, ForeignKey, Key, Unique, columns_in
from crescando.client.integrity.checks import row_condition
from crescando.client.integrity.key_changes import columns_of
from crescando.client.locks.statements.fences import everything
from crescando.client.transactions.merging.errors import UnmergeableError
from crescando.compute.statement.row_keys import identifying_key, with_row_key
from crescando.schema import Fence, TableSchema

WRITING_ACTIONS = frozenset({"cascade", "set null", "set default"})


@dataclass(slots=True)
class Effects:
    """What a statement can do to the rows of one table, and the columns on which that depends.

    `proves_new_keys` is set if it inserts only rows whose declared key it has found absent, or given once.
    `rows` can limit the stored rows on which it depends; see `Fence.rows`. The `selecting` columns decide
    which of those it writes. It `has_phantoms` if a new row that it does not write itself could be selected.
    """

    assigned: set[str] = field(default_factory=set)
    deletes: bool = False
    inserts: bool = False
    read: set[str] = field(default_factory=set)
    proves_new_keys: bool = False
    rows: tuple[bytes, bytes] | None = None
    selecting: set[str] = field(default_factory=set)
    has_phantoms: bool = True

    def gains(self, columns: Collection[str]) -> bool:
        """Return whether some columns can receive values."""
        return self.inserts or not self.assigned.isdisjoint(columns)

    def loses(self, columns: Collection[str]) -> bool:
        """Return whether values can disappear from some columns."""
        return self.deletes or not self.assigned.isdisjoint(columns)


class Link(NamedTuple):
    """A foreign key, with the name of the table that declares it."""

    table: str
    key: ForeignKey


class Footprint:
    """All effects of a statement on the table `target`, including those of referential actions.

    The statement also depends on all rows of the tables `sources`.

    Attributes
    ----------
    effects : dict
        By name, the tables that can change.
    uniques : list of (str, Unique)
        The unique keys that can receive values, each with its table.
    referencing, referenced : list of Link
        The foreign keys that can receive values, and those whose referenced values can disappear.
    """

    def __init__(
        self, catalog: Mapping[str, TableSchema], target: str, effects: Effects, sources: Collection[str]
    ) -> None:
        self.catalog, self.target, self._sources = catalog, target, sources
        self.effects = {target: effects}
        self._has_own_values = bool(effects.assigned or effects.inserts)
        self._updaters: dict[str, set[tuple[ForeignKey, str]]] = {}
        """By table, the actions that can update its rows."""
        self._add_actions()
        self.uniques = [(x, each) for x in self.effects for each in self._gaining_uniques(x)]
        self.referencing = [
            Link(name, each)
            for name, own in self.effects.items()
            for each in catalog[name].established
            if isinstance(each, ForeignKey) and own.gains(each.columns)
        ]
        self.referenced = list(self._losing_links())
        if not all(each.key.table in catalog for each in self.referencing):
            raise UnmergeableError

    def _losing_links(self) -> Iterator[Link]:
        for name, effects in list(self.effects.items()):
            for each in self.catalog[name].referenced_by:
                if effects.loses(each.key.references):
                    yield Link(each.table, each.key)

    def _add_actions(self) -> None:
        """Extend the effects until no action or generated column adds any."""
        n_before = -1
        while n_before < (n_effects := sum(len(x.assigned) + x.deletes for x in self.effects.values())):
            n_before = n_effects
            for name, effects in self.effects.items():
                generated = (each for each in self.catalog[name].columns if each.generated)
                effects.assigned |= {
                    x.name for x in generated if effects.assigned & {*columns_in(x.generated)}
                }
            for table, key in list(self._losing_links()):
                parent = self.effects[key.table]
                on_delete = key.on_delete if parent.deletes else ""
                on_update = "" if parent.assigned.isdisjoint(key.references) else key.on_update
                if WRITING_ACTIONS.isdisjoint((on_delete, on_update)):
                    continue
                if table == self.target and self._has_own_values and on_delete == "cascade":
                    raise UnmergeableError  # It would have to withdraw staged rows.
                child = self.effects.setdefault(table, Effects())
                child.deletes |= on_delete == "cascade"
                if on_update in WRITING_ACTIONS or on_delete in ("set null", "set default"):
                    child.assigned.update(key.columns)
                    child.read.update(key.columns)
                    updaters = self._updaters.setdefault(table, set())
                    updaters.update([(key, "delete")] if on_delete in ("set null", "set default") else [])
                    updaters.update([(key, "update")] if on_update in WRITING_ACTIONS else [])

    def _gaining_uniques(self, name: str) -> Iterator[Unique]:
        table, effects = self.catalog[name], self.effects[name]
        may_repeat = effects.inserts and not effects.proves_new_keys
        if table.declared_key and (may_repeat or not effects.assigned.isdisjoint(table.declared_key)):
            yield Unique(table.declared_key, table.key_name)
        yield from (x for x in table.established if isinstance(x, Unique) and effects.gains(x.columns))

    def moves_rows(self, name: str) -> bool:
        """Return whether the updates of a table assign a key, and so must delete and insert their rows."""
        table = self.catalog[name]
        return not self.effects[name].assigned.isdisjoint((*table.key_columns, *table.global_key))

    def amends_rows(self, name: str) -> bool:
        """Return whether an action can update a row that the statement or another action has written."""
        return len(self._updaters.get(name, ())) + (name == self.target and self._has_own_values) > 1

    def checks(self, name: str) -> list[Constraint]:
        """Return the constraints with a `row_condition` that the rows of a table can come to violate."""
        effects = self.effects[name]
        return [x for x in self.catalog[name].established if row_condition(x) and effects.gains(x.columns)]

    def keys(self, name: str) -> list[Key]:
        """Return the keys of a table whose values must be compared with others."""
        found: list[Key] = [each.key for table, each in self.uniques if table == name]
        for table, key in (*self.referencing, *self.referenced):
            found += [key.columns] if table == name else []
            found += [key.references] if key.table == name else []
        return list(dict.fromkeys(found))

    def old_columns(self, name: str) -> tuple[str, ...]:
        """Return the columns that must be known of a row before it is updated or deleted."""
        table, effects = with_row_key(self.catalog[name]), self.effects[name]
        if self.moves_rows(name):
            return table.column_names
        needed = {*identifying_key(table), *table.key_columns}.union(*map(columns_of, self.keys(name)))
        if self.amends_rows(name):  # Each writer assigns only some of these.
            needed |= effects.assigned
        if effects.assigned:
            needed = needed.union(*(each.columns for each in self.checks(name)))
            needed = needed.union(*(columns_in(table.column(each).generated) for each in effects.assigned))
        return tuple(each for each in table.column_names if each in needed)

    def fences(self) -> dict[str, Fence]:
        """Return what must stay unchanged in each table until the commit."""
        children = {each.table for each in self.referenced}
        parents = {each.key.table for each in self.referencing}
        fences = {}
        for name in sorted({*self.effects, *children, *parents, *self._sources}):
            table, names = self.catalog[name], set[str]().union(*map(columns_of, self.keys(name)))
            if name in self._sources:
                names.update(table.column_names)
            if name in self.effects:
                names.update(self.old_columns(name), self.effects[name].read)
            is_only_parent = not (name in self.effects or name in children or name in self._sources)
            # Any row can hold a value that a constraint compares.
            is_compared = name in children or name in parents or name in dict(self.uniques)
            is_limited = name == self.target and not (is_compared or name in self._sources)
            rows = self.effects[name].rows if is_limited else None
            fences[name] = Fence(tuple(x.id for x in table.columns if x.name in names), is_only_parent, rows)
        return fences

    def selection_fence(self) -> Fence:
        """Return what must stay unchanged in the target until a serializable transaction ends.

        Keys need no fence, because other writers verify theirs in its forks too.
        """
        own, table = self.effects[self.target], self.catalog[self.target]
        selecting = tuple(each.id for each in table.columns if each.name in own.selecting)
        return Fence(selecting, not own.has_phantoms, own.rows, is_lasting=True)

    def source_fences(self) -> dict[str, Fence]:
        """Like `selection_fence`, for the other tables that the statement reads."""
        return {name: everything(self.catalog[name]) for name in self._sources}
