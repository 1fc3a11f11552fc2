"""Parses LOCK."""

from crescando.sql.parser.definitions import DefinitionParser
from crescando.sql.tree import Node

MODES = (
    *("access share", "row share", "row exclusive", "share update exclusive"),
    *("share", "share row exclusive", "exclusive", "access exclusive"),
)


class LockParser(DefinitionParser):
    """The `value` of a ``lock table`` node is the index of its mode in `MODES`."""

    def definition(self) -> Node:
        """See `DefinitionParser.definition`."""
        if self.key() != "lock":
            return super().definition()
        start = self.take().start
        self.accept("table")
        tables = self.listed(self._locked)
        mode = next((x for x in MODES if self.accept(f"in {x} mode")), MODES[-1])
        return Node("lock table", start, MODES.index(mode), expressions=tables, nowait=self.accept("nowait"))

    def _locked(self) -> Node:
        self.accept("only")
        name = self.relation()
        self.accept("*")
        return name
