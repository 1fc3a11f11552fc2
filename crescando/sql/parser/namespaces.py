"""Parses the statements on schemas, and the words that make an object temporary."""

from crescando.sql.parser.definitions import DefinitionParser
from crescando.sql.parser.queries import TEMPORARY
from crescando.sql.tree import Node

OWN_ROLES = ("current_user", "current_role", "session_user")


class SchemaParser(DefinitionParser):
    """It removes TEMPORARY, so that the parsers that follow this one do not see it."""

    def definition(self) -> Node:
        """See `DefinitionParser.definition`."""
        start = self.peek().start
        if not (key := self.accept("create schema", "alter schema", "drop schema")):
            is_temporary, node = self._remove_temporary(), super().definition()
            node.args["is_temporary"] = is_temporary
            return node
        node = Node(key, start)
        args = node.args
        if key == "drop schema":
            args["may_be_missing"] = bool(self.accept("if exists"))
            args["expressions"] = self.listed(self.identifier)
            args["cascades"] = self.accept("cascade", "restrict") == "cascade"
        elif key == "alter schema":
            args["this"] = self.identifier()
            if self.expect("rename to", "owner to") == "rename to":
                args["to"] = self.identifier()
            else:
                self.new_owner = self.label()
        else:
            args["may_exist"] = bool(self.accept("if not exists"))
            args["this"] = None if self.key() == "authorization" else self.identifier()
            if self.accept("authorization") and not self.accept(*OWN_ROLES):
                role = self.identifier()
                args["this"], self.new_owner = node.this or role, role.name
            if self.key() in ("create", "grant"):
                raise self.unsupported("a statement inside CREATE SCHEMA", "send it separately")
        return node

    def _remove_temporary(self) -> bool:
        start, verb = self.at, self.accept("create or replace", "create")
        first = self.at
        if is_found := bool(verb and self.accept(*TEMPORARY)):
            if self.key() not in ("table", "view", "sequence", "recursive"):
                raise self.error()
            del self.tokens[first : self.at], self.keys[first : self.at]
        self.at = start
        return is_found
