"""Parses the statements on schemas, and the words that make an object temporary."""

from __future__ import annotations

from crescando.sql.parser.definitions import Parser
from crescando.sql.parser.queries import TEMPORARY
from crescando.sql.tree import Node

OWN_ROLES = ("current_user", "current_role", "session_user")


class SchemaParser(Parser):
    """Only PostgreSQL's dialect has TEMPORARY, which the parsers that follow this one do not see."""

    def definition(self) -> Node:
        """See `Parser.definition`."""
        start = self.peek().start
        if self._is_owner_change() or not (
            key := self.accept("create schema", "alter schema", "drop schema")
        ):
            is_temporary, node = self.is_postgres and self._remove_temporary(), super().definition()
            node.args["is_temporary"] = is_temporary
            return node
        node = Node(key, start)
        args = node.args
        if key == "drop schema":
            args["may_be_missing"] = bool(self.accept("if exists"))
            args["expressions"] = self.listed(self.plain_name)
            args["cascades"] = self.accept("cascade", "restrict") == "cascade"
        elif key == "alter schema":
            args["this"] = self.plain_name()
            if self.expect("rename to", "owner to") == "rename to":
                args["to"] = self.plain_name()
            else:
                self.new_owner = self.label()
        else:
            args["may_exist"] = bool(self.accept("if not exists"))
            args["this"] = None if self.key() == "authorization" else self.plain_name()
            if self.accept("authorization") and not self.accept(*OWN_ROLES):
                role = self.plain_name()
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
