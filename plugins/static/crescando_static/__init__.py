"""A routing plug-in that stores each table on named storage nodes."""

from collections.abc import Iterable
from typing import Self

import msgspec

from crescando.routing import Access, BaseConfig, Command, Refusal


class Static(BaseConfig, frozen=True):
    """Create each table on the nodes that `tables` lists for it, or else on those in `default`."""

    tables: dict[str, frozenset[str]] = msgspec.field(default_factory=dict)
    default: frozenset[str] = frozenset()

    def validate(self, nodes: tuple[str, ...]) -> None:
        if unknown := sorted(self.default.union(*self.tables.values()).difference(nodes)):
            raise ValueError(f"there is no storage node {unknown[0]!r}; choose from {', '.join(nodes)}")

    def destset(self, access: Access) -> Iterable[str]:
        if access.kind != "create":
            return access.nodes
        nodes = self.tables.get(access.table, self.default)
        if not nodes:
            raise Refusal(f"table {access.table!r} has no nodes; list it in 'tables' or send 'assign'")
        if absent := sorted(nodes.difference(access.nodes)):
            raise Refusal(f"table {access.table!r} needs {absent[0]}, which is unavailable; send 'assign'")
        return nodes

    def apply(self, command: Command) -> Self:
        match command:
            case Command("assign", (table, *nodes)) if nodes:
                return msgspec.structs.replace(self, tables=self.tables | {table: frozenset(nodes)})
            case Command("expel", (_,)):
                return self
        raise Refusal("the commands are 'assign TABLE NODE...' and 'expel NODE'")

    def suspects(self, command: Command) -> Iterable[str]:
        return command.arguments if command.name == "expel" else ()
