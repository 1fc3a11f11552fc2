"""Parses the statements on sequences."""

from crescando.sql.parser.definitions import DefinitionParser
from crescando.sql.tree import Node


class SequenceParser(DefinitionParser):
    """The value of CREATE and ALTER is the result of `sequence_options`; ALTER may have an action instead."""

    def definition(self) -> Node:
        """See `DefinitionParser.definition`."""
        start = self.peek().start
        phrase = self.accept("create sequence", "create unlogged sequence", "alter sequence", "drop sequence")
        if not phrase:
            return super().definition()
        node = Node(phrase.replace(" unlogged", ""), start, {})
        if node.key == "drop sequence":
            self._drop(node)
            return node
        is_new = node.key == "create sequence"
        node.args["may_exist"] = is_new and bool(self.accept("if not exists"))
        node.args["may_be_missing"] = not is_new and bool(self.accept("if exists"))
        node.args["this"] = self.relation()
        if not is_new and self.key() in ("rename", "owner", "set"):
            node.args["expressions"] = [] if self.accept("set logged", "set unlogged") else [self._action()]
            return node
        node.value = self.sequence_options()
        if "name" in node.value or not (is_new or node.value):
            raise self.error()
        return node
