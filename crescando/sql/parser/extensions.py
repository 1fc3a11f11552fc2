"""Parses the statements on extensions, which have no effect: the store's are always installed."""

from crescando.sql.parser.definitions import DefinitionParser
from crescando.sql.tree import Node

EXTENSIONS = ("btree_gin", "btree_gist", "pg_trgm", "pgcrypto", "plpgsql", "uuid-ossp")
"""Applications create these for operator classes, which an index only records, or for random UUIDs."""


class ExtensionParser(DefinitionParser):
    """CREATE can name a ``schema``, which must exist."""

    def definition(self) -> Node:
        """See `DefinitionParser.definition`."""
        start = self.peek().start
        if self.accept("create extension"):
            return self._create_extension(start)
        if self.accept("drop extension"):
            self.listed(self.label if self.accept("if exists") else self._installed)
            self.accept("cascade", "restrict")
            return Node("drop extension", start)
        if self.accept("comment on extension"):
            self._installed()
            self.expect("is")
            if not self.accept("null"):
                self.value_of("string")
            return Node("comment", start)
        return super().definition()

    def _create_extension(self, start: int) -> Node:
        self.accept("if not exists")
        if self.is_name() and (name := self.peek().value) not in EXTENSIONS:
            raise self.unsupported(f'the extension "{name}"', f"the extensions are {', '.join(EXTENSIONS)}")
        self.identifier()
        self.accept("with")
        node = Node("create extension", start)
        while option := self.accept("schema", "version", "cascade"):
            if option in node.args:
                raise self.failure("conflicting or redundant options", self.peek(-1).start)
            node.args[option] = option == "cascade" or self.value_of("word", "quoted", "string")
        return node

    def _installed(self) -> str:
        name = self.identifier()
        if name.name not in EXTENSIONS:
            raise self.failure(f'extension "{name.name}" does not exist', name.start, "42704")
        return name.name
