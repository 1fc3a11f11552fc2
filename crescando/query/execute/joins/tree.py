"""Arranges the tables of a query as a tree, whose root is the largest and is scanned last.

Each other table hangs below the one whose columns look it up, so a dimension of a dimension is joined to it
first. A condition goes to the lowest branch that has all its columns. Storage chooses the order of the joins
within a branch, once it knows how many rows they keep.
"""

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field
from functools import cache
from itertools import chain
from typing import cast

from crescando.compute.statement.relations import JoinKind
from crescando.expressions.expression import (
    Call,
    Expr,
    InList,
    conjuncts,
    connect,
    identity_of,
    with_columns,
)
from crescando.expressions.parameters import placeholders
from crescando.query.execute.joins.columns import JoinColumn, tables_of
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.joins.query import Body, JoinTable
from crescando.schema import TableSchema
from crescando.sql.tree import COMPARISON_SYMBOLS

_ARMS_MAX = 16
"""Filters are derived from an OR of at most this many arms."""

Key = tuple[Expr, Expr]
"""An equality as (probe, key)."""


@dataclass(eq=False)
class Link:
    """The unbound form of `relations.RelationJoin`."""

    kind: JoinKind
    branch: Branch
    keys: list[Key]
    conditions: list[Expr]


@dataclass(eq=False)
class Branch:
    """The unbound form of `relations.Relation`. `inner` is the input of a grouped subquery."""

    table: JoinTable
    inner: Branch | None
    filters: list[Expr] = field(default_factory=list)
    links: list[Link] = field(default_factory=list)
    conditions: list[Expr] = field(default_factory=list)

    @property
    def numbers(self) -> set[int]:
        """The tables whose columns its rows have."""
        joined = (each.branch.numbers for each in self.links if each.kind in ("inner", "left"))
        return {self.table.number}.union(*joined)

    @property
    def expands(self) -> bool:
        """Whether a row of its table can have several partners."""
        joined = (each for each in self.links if each.kind in ("inner", "left"))
        return any(each.branch.expands or not _is_unique(each.branch.table, each.keys) for each in joined)


class TreeBuilder:
    """Builds trees, given the magnitude of each table by id, and a test of whether a `Key` is a lookup."""

    def __init__(self, magnitudes: Mapping[int, int], is_lookup: Callable[[Key], bool]) -> None:
        self._magnitudes, self._is_lookup = magnitudes, is_lookup
        self._tables_of = cache(tables_of)

    def branch(self, tables: Sequence[JoinTable], conditions: Sequence[Expr]) -> Branch:
        """Return the tree of one query level, or raise `UnshareableError` if no equality connects a table."""
        inner = {each.number for each in tables if each.kind == "inner"}
        pool = [part for each in conditions for part in _factored(each, inner)]
        parents = self._parents(tables, pool)
        root = self._assemble(next(iter(parents)), parents, pool)
        if pool:
            raise UnshareableError("a condition reads tables that are not joined at its level")
        return root

    def _size(self, table: JoinTable) -> int:
        source = table.source
        if isinstance(source, TableSchema):
            return self._magnitudes[source.id]
        return -1 if source.aggregates and not source.keys else max(map(self._size, source.tables)) - 1

    def _keys(self, conditions: Sequence[Expr], outer: set[int], own: set[int]) -> list[tuple[Expr, Key]]:
        """Return the conditions that can look up the tables `own` by the tables `outer`, with their sides."""
        found: list[tuple[Expr, Key]] = []
        for each in conditions:
            if isinstance(each, Call) and each.op == "=":
                for probe, key in (each.args, each.args[::-1]):
                    is_split = set() < self._tables_of(key) <= own and set() < self._tables_of(probe) <= outer
                    if is_split and not placeholders([each]) and self._is_lookup((probe, key)):
                        found.append((each, (probe, key)))
        return found

    def _taken(self, pool: list[Expr], numbers: set[int]) -> list[Expr]:
        """Remove and return the conditions that read only some tables."""
        taken = [each for each in pool if self._tables_of(each) <= numbers]
        if taken:
            pool[:] = [each for each in pool if not self._tables_of(each) <= numbers]
        return taken

    def _parents(
        self, tables: Sequence[JoinTable], pool: Sequence[Expr]
    ) -> dict[JoinTable, JoinTable | None]:
        """Return the inner-joined table below which each table hangs, in an order in which they can join."""
        root = max((each for each in tables if each.kind == "inner"), key=self._size)
        parents: dict[JoinTable, JoinTable | None] = {root: None}
        paths = {number: [root] for number in root.numbers}

        def above(numbers: set[int]) -> JoinTable:
            levels = zip(*(paths[each] for each in numbers or root.numbers), strict=False)
            common: list[JoinTable] = [level[0] for level in levels if len(set(level)) == 1]
            return common[-1]

        while left := [each for each in tables if each not in parents]:
            options: list[tuple[tuple[int, ...], JoinTable, JoinTable]] = []
            for table in left:
                if table.kind != "inner":
                    needed = set().union(*map(tables_of, table.conditions)) - table.numbers
                    options += [((2,), table, above(needed))] if needed <= paths.keys() else []
                    continue
                by_parent: dict[JoinTable, list[Key]] = {root: []} if self._size(table) < 0 else {}
                for _, key in self._keys(pool, set(paths), table.numbers):
                    by_parent.setdefault(above(self._tables_of(key[0])), []).append(key)
                options += (((_is_unique(table, y), self._size(x)), table, x) for x, y in by_parent.items())
            if not options:
                raise UnshareableError(
                    "no equality of matching types, other than floats, connects a table to the others"
                )
            _, table, parent = max(options, key=lambda option: option[0])
            parents[table] = parent
            paths |= dict.fromkeys(table.numbers, paths[parent.number] + [table] * (table.kind == "inner"))
        return parents

    def _leaf(self, table: JoinTable, filters: list[Expr]) -> Branch:
        source = table.source
        if isinstance(source, TableSchema):
            return Branch(table, None, filters)
        if source.is_grouped:
            below = [_on_rows(each, source) for each in filters if _compares_key(each, source)]
            above = [each for each in filters if not _compares_key(each, source)]
            return Branch(table, self.branch(source.tables, [*source.conditions, *below]), above)
        return self.branch(source.tables, [*source.conditions, *filters])

    def _assemble(
        self, table: JoinTable, parents: Mapping[JoinTable, JoinTable | None], pool: list[Expr]
    ) -> Branch:
        """Return the branch of an inner-joined table, and remove the conditions that it takes from `pool`."""
        branch = self._leaf(table, self._taken(pool, table.numbers))
        for child in (each for each, parent in parents.items() if parent is table):
            if child.kind != "inner":
                branch.links.append(self._outer_link(child, branch.numbers))
                continue
            joined = self._assemble(child, parents, pool)
            keys = self._keys(pool, {table.number}, {child.number})
            if not _is_unique(child, [key for _, key in keys]):
                keys = self._keys(pool, branch.numbers, joined.numbers)
            pool[:] = [each for each in pool if all(each is not used for used, _ in keys)]
            branch.links.append(Link("inner", joined, [key for _, key in keys], []))
        branch.conditions = self._taken(pool, branch.numbers)
        return branch

    def _outer_link(self, table: JoinTable, outer: set[int]) -> Link:
        conditions = list(table.conditions)
        joined = self._leaf(table, self._taken(conditions, table.numbers))
        keys = self._keys(conditions, outer, table.numbers)
        rest = [each for each in conditions if all(each is not used for used, _ in keys)]
        link = Link(table.kind, joined, [key for _, key in keys], rest)
        is_single = _is_unique(joined.table, link.keys) and not joined.links
        if table.kind == "not in" and len(conditions) != 1:
            raise UnshareableError("NOT IN has several columns or a correlation")
        if rest and (not keys or _correlates_groups(table, rest)):
            raise UnshareableError(
                "a left join or subquery has a condition that needs an equality to look up rows"
            )
        if not is_single and (table.is_single or (table.kind == "left" and not keys)):
            raise UnshareableError(
                "a scalar subquery, or a left join without an equality, can match several rows"
            )
        return link


def _compares_key(condition: Expr, groups: Body) -> bool:
    """Return whether a filter compares a grouping column with constants, and so can precede the groups."""
    if not (
        isinstance(condition, InList) or (isinstance(condition, Call) and condition.op in COMPARISON_SYMBOLS)
    ):
        return False
    match [each for each in condition.children() if tables_of(each)]:
        case [JoinColumn() as column]:
            return isinstance(groups.keys.get(column), JoinColumn)
    return False


def _on_rows(condition: Expr, groups: Body) -> Expr:
    return with_columns(condition, lambda column: groups.keys[cast(JoinColumn, column)])


def _correlates_groups(table: JoinTable, conditions: Sequence[Expr]) -> bool:
    """Return whether a condition that is not a lookup stands for the correlation of a grouped subquery.

    Its equality may differ from that of the groups, as between an integer and a float.
    """
    sides = (side for each in conditions for side in each.children())
    correlated = table.source.correlated if isinstance(table.source, Body) else ()
    return any(side is each for side in sides for each in correlated)


def _is_unique(table: JoinTable, keys: Sequence[Key]) -> bool:
    """Return whether some keys are known to find at most one row."""
    source = table.source
    names = {key.name for _, key in keys if isinstance(key, JoinColumn) and key.table == table.number}
    if isinstance(source, Body):
        return source.is_grouped and names >= {each.name for each in source.keys}
    return bool(source.unique_key) and names.issuperset(source.unique_key)


def _factored(condition: Expr, inner: set[int]) -> list[Expr]:
    """Move what all arms of an OR across tables share out of it, and add the filters that it implies."""
    if not (isinstance(condition, Call) and condition.op == "or") or len(tables_of(condition)) < 2:
        return [condition]
    arms = [{identity_of(each): each for each in conjuncts(arm)} for arm in condition.args]
    # Only conditions across tables: which filters are equal would depend on the constants.
    common = {x: y for x, y in arms[0].items() if len(tables_of(y)) > 1 and all(x in arm for arm in arms)}
    rests = [[each for name, each in arm.items() if name not in common] for arm in arms]
    if not all(rests):
        return list(common.values())
    versions = [rests]
    for number in sorted(tables_of(condition) & inner) if len(arms) <= _ARMS_MAX else ():
        own = [[each for each in rest if tables_of(each) == {number}] for rest in rests]
        if all(own) and len(list(chain(*own))) < len(list(chain(*rests))):
            versions.append(own)
    return [*common.values(), *(connect("or", *(connect("and", *arm) for arm in x)) for x in versions)]
