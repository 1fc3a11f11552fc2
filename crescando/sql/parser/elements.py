"""Parses the columns and constraints that CREATE TABLE and ALTER TABLE share."""

from abc import abstractmethod
from typing import Any

from crescando.catalog.constraints import ACTIONS, Identity
from crescando.schema import ColumnDef, DataType
from crescando.sql.dialects import Level
from crescando.sql.parser.storage import StorageParser
from crescando.sql.tree import Node

_SERIALS = {
    **dict.fromkeys(("smallserial", "serial2"), DataType.INT16),
    **dict.fromkeys(("serial", "serial4"), DataType.INT32),
    **dict.fromkeys(("bigserial", "serial8"), DataType.INT64),
}
_NUMBERS = {
    "start": "start",
    "increment": "step",
    "minvalue": "minimum",
    "maxvalue": "maximum",
    "cache": "cache",
}
_BINARY_COLLATIONS = ("binary", "c", "posix", "default", "ucs_basic")
# Without inheritance and other conflict policies, those without a field have no effect.
_ATTRIBUTES = {
    "not valid": ("is_valid", False),
    "initially deferred": ("is_deferred", True),
    "initially immediate": ("is_deferred", False),
    "deferrable": ("is_deferrable", True),
    "not deferrable": ("is_deferrable", False),
    "no inherit": ("", False),
    "not enforced": ("is_enforced", False),
    "enforced": ("is_enforced", True),
    "on conflict abort": ("", False),
}


class Elements(StorageParser):
    """The part of the parser that reads the elements of a table.

    A constraint has a ``name``, its ``columns`` and, as its value, the other fields of its `Constraint`.
    """

    @abstractmethod
    def relation(self) -> Node:
        """Read the name of a table, view or index with its qualifiers, for `resolve_names`."""

    @abstractmethod
    def column_type(self) -> Node:
        """Read the type of a column. The node's value is a `ColumnDef` without a name."""

    def signed_integer(self) -> int:
        """Consume a 64-bit integer."""
        sign, digits = self.accept("-", "+"), self.key()
        if not digits.isdecimal() or len(digits) > 19 or not -(1 << 63) <= int(sign + digits) < 1 << 63:
            raise self.error()
        return int(sign + self.take().text)

    def accept_collation(self) -> bool:
        """Consume COLLATE, which must name the order of code points."""
        if not self.accept("collate"):
            return False
        self.accept("=")
        self.accept_schema("pg_catalog")
        if self.peek().kind not in ("word", "quoted"):
            raise self.error()
        name = self.content(self.peek())
        if name.lower() not in _BINARY_COLLATIONS and not name.lower().endswith("_bin"):
            raise self.unsupported(f"COLLATE {name[:80]}", "strings compare by code point")
        self.take()
        return True

    # Columns

    def column_definition(self) -> Node:
        """Read a column. Its constraints, in ``expressions``, have the form of table constraints."""
        name, constraints, nullabilities = self.identifier(), list[Node](), set[str]()
        node = Node("add column", name.start, this=name, expressions=constraints)
        args, start = node.args, self.peek().start
        if serial := self.accept(*_SERIALS):
            args["to"] = Node("column type", start, ColumnDef("", _SERIALS[serial], declared=serial))
            args["identity"], args["is_serial"] = Node("identity", start, Identity()), True
        else:
            args["to"] = self.column_type()
        while True:
            label = self.identifier().name if self.accept("constraint") else ""
            if (constraint := self._constraint(label, name)) is not None:
                constraints.append(constraint)
            elif phrase := self.accept("not null", "null"):
                nullabilities.add(phrase)
                self.accept("on conflict abort")
            elif word := self.accept("default", "generated", "autoincrement", "auto_increment"):
                if args.keys() & {"default", "identity", "generated"}:
                    raise self.failure(
                        f"column {name.name!r} can have only one default or identity", self.peek(-1).start
                    )
                if word == "default":
                    args["default"] = self.expression(Level.IS)
                elif word == "generated" and self.key(2) == "(" and self.accept("always as"):
                    args["generated"] = self.enclosed(self.expression)
                    self.expect("stored")
                else:
                    args["identity"] = (
                        self.identity() if word == "generated" else Node("identity", -1, Identity())
                    )
            elif self.accept("comment", "character set"):
                self.value_of("string", "quoted", "word")
            elif label:
                raise self.error()
            elif not self.accept_collation():
                break
        args["is_required"] = "not null" in nullabilities or "identity" in args
        if args["is_required"] and "null" in nullabilities:
            raise self.failure(f'conflicting NULL/NOT NULL declarations for column "{name.name}"', name.start)
        return node

    def identity(self) -> Node:
        """Read what follows GENERATED."""
        is_always = self.expect("always", "by default") == "always"
        self.expect("as identity")
        options = self.enclosed(self.sequence_options) if self.key() == "(" else {}
        if "owner" in options or "restart" in options:
            raise self.unsupported("OWNED BY or RESTART in the options of an identity", "use START")
        identity, name = self.identity_of(options, is_always=is_always), options.get("name", "")
        return Node("identity", -1, identity, sequence=name)

    def identity_of(self, options: dict[str, Any], *, is_always: bool = False) -> Identity:
        """Convert the result of `sequence_options`."""
        step = options.get("step", 1)
        bound = options.get("minimum" if step > 0 else "maximum")
        start = options.get("start", (1 if step > 0 else -1) if bound is None else bound)
        kept = {x: options[x] for x in ("minimum", "maximum", "cycles", "cache") if x in options}
        return Identity(start, step, is_always, **kept)

    def sequence_options(self) -> dict[str, Any]:
        """Read the options of an identity column or a sequence; see `sequence_option`."""
        options: dict[str, Any] = {}
        while option := self.sequence_option():
            if option.keys() <= options.keys():
                raise self.failure("conflicting or redundant options", self.peek(-1).start)
            options |= option
        return options

    def sequence_option(self) -> dict[str, Any]:
        """Read one option, if any: a field of `Identity`, ``restart``, ``type``, ``owner`` or ``name``."""
        if word := self.accept(*_NUMBERS):
            self.accept("with", "by")
            return {_NUMBERS[word]: self.signed_integer()}
        if phrase := self.accept("no minvalue", "no maxvalue"):
            return {_NUMBERS[phrase.removeprefix("no ")]: None}
        if phrase := self.accept("cycle", "no cycle"):
            return {"cycles": phrase == "cycle"}
        if self.accept("restart"):
            has_value = self.accept("with") or self.key() in ("-", "+") or self.peek().kind == "number"
            return {"restart": self.signed_integer() if has_value else None}
        if self.accept("as"):
            column = self.column_type().value
            return {"type": column and column.type}
        if not (phrase := self.accept("sequence name", "owned by none", "owned by")):
            return {}
        parts = [] if phrase.endswith("none") else [self.identifier().name]
        while parts and self.accept("."):
            parts.append(self.content(self.take()))
        if phrase == "owned by" and not 2 <= len(parts) <= 4:
            raise self.failure("OWNED BY takes table.column or NONE", self.peek(-1).start)
        return {"name": parts[-1]} if phrase == "sequence name" else {"owner": parts}

    # Constraints

    def is_table_constraint(self) -> bool:
        """Return whether a constraint comes next. A column can have a name such as ``key`` or ``unique``."""
        first, second = self.key(), self.key(1)
        if first == "constraint" or (first in ("primary", "foreign") and second == "key"):
            return True
        has_columns = self.key(2) == "(" and self.peek(3).kind != "number"
        is_followed = has_columns or second in ("(", "key", "index", "nulls", "using")
        return is_followed and first in ("check", "unique", "exclude")

    def table_constraint(self) -> Node:
        """Read a table constraint with its optional name."""
        node = self._constraint(self.identifier().name if self.accept("constraint") else "")
        if node is None:
            self.refuse("exclude")
            raise self.error()
        return node

    def _constraint(self, name: str, column: Node | None = None) -> Node | None:
        """Read what follows ``CONSTRAINT name``, in the definition of `column` or else of a table."""
        start = self.peek().start
        kind = self.accept("primary key", "unique", "check", "references" if column else "foreign key")
        if not kind:
            return None
        node = Node("foreign key" if kind == "references" else kind, start, {}, name=name)
        args = node.args
        if kind == "check":
            args["this"] = self.enclosed(self.expression)
            node.value = self.attributes("a check", "is_enforced", "is_valid")
        elif node.key == "foreign key":
            args["columns"] = [column.copy()] if column else self.identifiers()
            if not column:
                self.expect("references")
            self._reference(node)
        else:
            self._key(node, column)
        return node

    def _key(self, node: Node, column: Node | None) -> None:
        """Read the rest of a primary key or a unique constraint."""
        args, is_primary = node.args, node.key == "primary key"
        if node.key == "unique":
            node.value = self.nulls_distinct()
        if column:
            args["columns"] = [column.copy()]
            self.accept(*("asc", "desc") * is_primary)
        elif self.accept("using index"):
            args["index"] = self.identifier()
        elif is_primary and self.key(2) == "autoincrement" and self.accept("("):
            args["columns"], args["is_generated"] = [self.identifier()], True
            self.expect("autoincrement )")
        else:
            self.refuse("using", hint="list the columns")
            args["columns"] = self.identifiers()
            args["expressions"] = self.included()
        if is_primary:
            self.attributes("a primary key")
        else:
            node.value |= self.attributes(
                "a unique constraint", "is_enforced", "is_deferred", "is_deferrable"
            )

    def included(self) -> list[Node]:
        """Read the columns of INCLUDE, if it follows."""
        return self.identifiers() if self.accept("include") else []

    def nulls_distinct(self) -> dict[str, Any]:
        """Consume the treatment of NULL in a unique key, and return the field that it sets."""
        phrase = self.accept("nulls distinct", "nulls not distinct")
        return {"are_nulls_distinct": phrase == "nulls distinct"} if phrase else {}

    def _reference(self, node: Node) -> None:
        fields, node.args["table"] = node.value, self.relation()
        node.args["expressions"] = self.identifiers() if self.key() == "(" else []
        # MATCH must precede the actions.
        while clause := self.accept("on delete", "on update") or (not fields and self.accept("match")):
            if clause == "match":
                if self.key() == "partial":
                    raise self.unsupported("MATCH PARTIAL", "use MATCH SIMPLE or MATCH FULL")
                fields["is_match_full"] = self.expect("simple", "full") == "full"
            else:
                fields[clause.replace(" ", "_")] = action = self.expect(*ACTIONS)
                if action.startswith("set") and self.key() == "(":
                    if clause == "on update":
                        raise self.unsupported(f"a column list with ON UPDATE {action.upper()}")
                    node.args["cleared"] = self.identifiers()
        fields |= self.attributes("a foreign key", "is_enforced", "is_valid", "is_deferred", "is_deferrable")

    def attributes(self, subject: str, *allowed: str) -> dict[str, Any]:
        """Consume the clauses that can end a constraint, and return the `allowed` fields that they set."""
        fields: dict[str, Any] = {}
        while True:
            at = self.at
            if phrase := self.accept(*_ATTRIBUTES):
                field, value = _ATTRIBUTES[phrase]
                if field in allowed:
                    fields[field] = value
                    if phrase == "not deferrable":
                        fields["is_deferred"] = False
                elif phrase in ("not enforced", "not valid", "initially deferred"):
                    self.at = at
                    raise self.unsupported(f"{phrase.upper()} on {subject}")
            elif not self.accept_storage_option():
                return fields
