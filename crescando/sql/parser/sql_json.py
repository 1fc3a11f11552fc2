"""Parses the constructors of SQL/JSON, and IS JSON.

Each becomes a call whose name has the clauses after a space, such as ``json_array absent on null``. No
statement can name such a function. RETURNING becomes a cast of a call that is ``returning json``
or ``returning jsonb``.
"""

from abc import ABC, abstractmethod

from crescando.sql.parser.expressions import ExpressionParser
from crescando.sql.tree import Node, column, identifier, table_alias

CONSTRUCTORS = ("json_object", "json_objectagg", "json_array", "json_arrayagg")

_OF_PATHS = ("json_exists", "json_query", "json_value", "json_table")


class SqlJson(ExpressionParser, ABC):
    """The part of the parser for the calls of SQL/JSON."""

    @abstractmethod
    def order_by(self) -> Node | None:
        """Read an ORDER BY clause, if there is one."""

    def is_json_call(self, name: str) -> bool:
        """Return whether the arguments that follow have the syntax of SQL/JSON."""
        if name == "json_object":  # It is also an ordinary function of arrays.
            return self.key() == ")" or self.key(self.find(":", "value", "returning")) != ")"
        return name in (*CONSTRUCTORS, *_OF_PATHS, "json", "json_serialize")

    def json_arguments(self, call: Node) -> Node | None:
        """Read the arguments into a call, and return the type of RETURNING."""
        name, args = call.this, call.args
        if name in _OF_PATHS:
            raise self.unsupported(
                f"the SQL/JSON path language ({name})", "use ->, #>, @> or jsonb_array_elements"
            )
        is_object, clauses = name.startswith("json_object"), []
        if name == "json_array" and self.key() in ("select", "with", "values"):
            rows = Node("subquery", this=self.query(), alias=table_alias("rows", ["value"]))
            self.accept("format json")
            elements = Node("function", call.start, this="json_arrayagg absent on null")
            elements.args["expressions"] = [column("rows", "value")]
            output = Node("alias", this=elements, alias=identifier(name))
            query = Node("select", call.start, expressions=[output], from_=Node("from", this=rows), joins=[])
            call.key, call.args = "subquery", {"this": query}
            return self._returned_type()
        if self.key() not in (")", "returning"):
            members = self.listed(self._member if is_object else lambda: [self._json_value()])
            args["expressions"] = [each for member in members for each in member]
        if name == "json_arrayagg":
            args["order"] = self.order_by()
        if name in CONSTRUCTORS:
            default = "null on null" if is_object else "absent on null"
            clauses.append(self.accept("null on null", "absent on null") or default)
        if (is_object or name == "json") and self.has_unique_keys():
            clauses.append("with unique keys")
        if (kind := self._returned_type()) and name in CONSTRUCTORS:
            clauses.append("returning jsonb" if kind.name == "jsonb" else "returning json")
        args["this"] = " ".join([name, *clauses])
        return kind

    def _member(self) -> list[Node]:
        key = self.expression()
        self.expect(":", "value")
        return [key, self._json_value()]

    def _json_value(self) -> Node:
        value = self.expression()
        if not self.accept("format json"):
            return value
        return Node("function", value.start, this="json", expressions=[value])

    def _returned_type(self) -> Node | None:
        if not self.accept("returning"):
            return None
        kind = self.type_name()
        self.accept("format json")
        return kind
