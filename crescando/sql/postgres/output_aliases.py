"""Lets the clauses of a SELECT use the aliases of its outputs, where PostgreSQL would find no such name."""

from msgspec import field
from msgspec.structs import replace

from crescando.errors import PostgresError
from crescando.sql.postgres.any_case import respelled
from crescando.sql.postgres.bound_values import Value, is_same
from crescando.sql.postgres.scope import Scope
from crescando.sql.postgres.shared_draws import drawn_once
from crescando.sql.tree import Node

_SYSTEM_COLUMNS = ("xmin", "xmax", "cmin", "cmax", "tableoid")
"""PostgreSQL's tables have these columns, so they must not come to mean an output."""


class SelectScope(Scope, eq=False):
    """The scope of a SELECT, in which a name that means nothing else stands for an earlier output."""

    outputs: list[Value] = field(default_factory=list)
    aliases: dict[str, list[tuple[int, Node]]] = field(default_factory=dict)
    """The index and the parsed expression of each output that has an alias."""
    substituted: dict[str, Node] = field(default_factory=dict)
    """The parsed expression for which each name has stood."""

    def column(self, alias: str, name: str, position: int) -> Value:
        """See `Scope.column`."""
        try:
            return super().column(alias, name, position)
        except PostgresError as error:
            if alias or error.sqlstate != "42703" or self._may_be_column(name):
                raise
            if not (found := self.aliases.get(name) or self.aliases.get(respelled(name, self.aliases))):
                raise
        (index, written), *others = found
        if not all(is_same(self.outputs[index].node, self.outputs[each].node) for each, _ in others):
            raise PostgresError("42702", f'output name "{name}" is ambiguous', position=position)
        self.n_references += 1
        self.substituted[name] = written
        self.outputs[index] = drawn_once(self.outputs[index])
        return replace(self.outputs[index], is_name_weak=False)

    def _may_be_column(self, name: str) -> bool:
        """Return whether a name is that of a system column, or of one that `any_case` may yet find."""
        levels, folded = self.levels(), name.casefold()
        if name in _SYSTEM_COLUMNS and any(each.stored_aliases("") for each in levels):
            return True
        return any(each.name.casefold() == folded for level in levels for each in level.columns)
