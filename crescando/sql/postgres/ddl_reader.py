"""The parser of PostgreSQL's dialect, extended by DDL."""

from crescando.sql.parser.comments import CommentParser
from crescando.sql.parser.extensions import ExtensionParser
from crescando.sql.parser.locks import LockParser
from crescando.sql.parser.namespaces import SchemaParser
from crescando.sql.parser.sequences import SequenceParser
from crescando.sql.parser.user_types import TypeParser
from crescando.sql.postgres.reader import PostgresParser, built_in_column_type, column_type_of, use_built_in
from crescando.sql.postgres.types import OF_STORED
from crescando.sql.tree import Node
from crescando.sql.type_names import unsigned


class DdlParser(
    PostgresParser, LockParser, CommentParser, ExtensionParser, SchemaParser, SequenceParser, TypeParser
):
    """Also parses definitions, LOCK and SET."""

    def definition(self) -> Node:
        """See `DefinitionParser.definition`."""
        node = super().definition()
        node.args["new_owner"] = self.new_owner
        return node

    def column_type(self) -> Node:
        """See `Elements.column_type`. For a type that is not built in, the binder uses ``this``."""
        node = self.type_name()
        if self.key() == "unsigned":
            return self._unsigned(node)
        if node.args.get("is_defined"):
            column = Node("column type", node.start, this=node)
        else:
            column = built_in_column_type(node)
        # Lengths and normal forms always apply.
        if node.args["is_sized"]:
            self.accept("enforced")
        self.accept("normalized")
        return column

    def _unsigned(self, node: Node) -> Node:
        if node in self.other_types:  # A user's type cannot be unsigned.
            use_built_in(self.other_types.pop())
        if node.args.get("is_defined") or not node.value.is_integer:
            raise self.error()
        kind = unsigned(built_in_column_type(node).value.type)
        self.take()
        return column_type_of(OF_STORED[kind])
