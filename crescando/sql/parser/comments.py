"""Parses COMMENT."""

from crescando.sql.parser.definitions import DefinitionParser
from crescando.sql.tree import Node

_KINDS = (
    "table",
    "view",
    "column",
    "index",
    "constraint",
    "sequence",
    "type",
    "domain",
    "schema",
    "database",
)


class CommentParser(DefinitionParser):
    """The value is the comment. ``expressions`` is the object's name, and ``part`` a column or constraint."""

    def _comment(self, node: Node) -> None:
        if self.key(1) not in _KINDS:  # The store has no such objects, but dumps comment on built-in ones.
            super()._comment(node)
            return
        self.expect("on")
        kind, part = self.expect(*_KINDS), ""
        if kind == "constraint":
            part = self.identifier().name
            self.expect("on")
            node.args["of_domain"] = self.key(1) not in ("is", ".") and bool(self.accept("domain"))
        names = [self.identifier()] if kind in ("schema", "database") else self.qualified()
        if kind == "column":
            if len(names) == 1:
                raise self.failure("column name must be qualified", names[0].start)
            part = names.pop().name
        if len(names) > 3 or self.key(-1) == "*":
            raise self.error()
        self.expect("is")
        node.value = "" if self.accept("null") else self.value_of("string")
        node.args.update(kind=kind, part=part, expressions=names)
