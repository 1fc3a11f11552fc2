"""Parses the statements on enums and domains."""

from crescando.sql.dialects import Level
from crescando.sql.parser.definitions import DefinitionParser
from crescando.sql.tree import Node


class TypeParser(DefinitionParser):
    """The ``expressions`` of CREATE and ALTER are actions; those of CREATE apply to an empty type."""

    def definition(self) -> Node:
        """See `DefinitionParser.definition`."""
        verb, kind = self.key(), self.key(1)
        if verb not in ("create", "alter", "drop") or kind not in ("type", "domain"):
            return super().definition()
        node = Node(f"{verb} {kind}", self.take().start)
        self.take()
        if verb == "drop":
            self._drop(node)
            return node
        node.args["this"] = self.relation()
        if verb == "alter":
            actions = [self._type_action(kind)]
        elif kind == "type":
            actions = self._labels()
        else:
            self.accept("as")
            node.args["to"], actions = self.column_type(), self._domain_rules()
        node.args["expressions"] = actions
        return node

    def _labels(self) -> list[Node]:
        if not self.accept("as enum"):
            raise self.unsupported("a composite, range or base type", "use separate columns, or jsonb")
        labels = (
            [] if self.accept("( )") else self.enclosed(lambda: self.listed(lambda: self.value_of("string")))
        )
        return [Node("labels", -1, tuple(labels))]

    def _domain_rules(self) -> list[Node]:
        actions: list[Node] = []
        while self.key() not in ("", ";"):
            if self.accept_collation():
                continue
            name, start = self._constraint_label(), self.peek().start
            word, earlier = (
                self.expect("check", "not null", "null", "default"),
                {each.key for each in actions},
            )
            if word == "check":
                actions.append(self._domain_check(name))
            elif {"default": "set default", "null": "set not null", "not null": "drop not null"}[
                word
            ] in earlier:
                raise self.failure(f"{word.upper()} conflicts with an earlier clause of the domain", start)
            elif word == "default":
                actions.append(Node("set default", this=self.expression(Level.IS)))
            else:
                actions.append(Node("drop not null" if word == "null" else "set not null"))
        return actions

    def _constraint_label(self) -> str:
        return self.identifier().name if self.accept("constraint") else ""

    def _domain_check(self, name: str) -> Node:
        return Node("check", this=self.enclosed(self.expression), name=name, is_valid=True)

    def _type_action(self, kind: str) -> Node:
        if self.accept("set schema"):
            return Node("rename", schema=self.label())
        if self.accept("rename to"):
            return Node("rename", to=self.label())
        if self.accept("owner to"):
            self.new_owner = self.label()
            return Node("ignored")
        if kind == "domain":
            return self._domain_action()
        self.refuse("add attribute", "alter attribute", "drop attribute", "rename attribute", "set")
        key = self.expect("add value", "rename value")
        may_exist, label = key == "add value" and bool(self.accept("if not exists")), self.value_of("string")
        place = self.accept("before", "after") if key == "add value" else self.expect("to")
        return Node(key, -1, (label, place and self.value_of("string")), place=place, may_exist=may_exist)

    def _domain_action(self) -> Node:
        if key := self.accept("set default", "drop default", "set not null", "drop not null"):
            return Node(key, this=self.expression() if key == "set default" else None)
        if self.accept("add"):
            name = self._constraint_label()
            self.expect("check")
            node = self._domain_check(name)
            node.args["is_valid"] = not self.accept("not valid")
            return node
        key = self.expect("drop constraint", "rename constraint", "validate constraint")
        node = Node(key, may_be_missing=key == "drop constraint" and bool(self.accept("if exists")))
        node.args["name"] = self.identifier().name
        if key == "rename constraint":
            self.expect("to")
            node.args["to"] = self.identifier().name
        elif key == "drop constraint":
            self.accept("cascade", "restrict")
        return node
