"""Parses the columns and constraints that CREATE TABLE and ALTER TABLE share."""

from __future__ import annotations

from collections.abc import Callable
from typing import Any

from crescando.catalog.constraints import ACTIONS, Identity
from crescando.errors import StatementError
from crescando.schema import ColumnDef, DataType
from crescando.sql.dialects import Level
from crescando.sql.parser.storage import StorageParser
from crescando.sql.tree import Node
from crescando.sql.type_names import read_array_suffix, read_declared_type, type_name, unsigned

SCHEMAS = ("public", "main")
"""The names of the only schema, in PostgreSQL and in SQLite."""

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
# fmt: off
AFTER_DEFAULT = (
    "not", "null", "primary", "unique", "check", "references", "constraint", "generated", "collate",
    "default", "auto_increment", "autoincrement", "comment", "on",
)
# fmt: on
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

    def tolerate(self, *phrases: str) -> str:
        """Like `accept`, for syntax that only the store's dialect has."""
        return "" if self.is_postgres else self.accept(*phrases)

    def unexpected(self) -> StatementError:
        """Return the error for the next token: a refusal if it begins a clause of another database."""
        key = "" if self.is_postgres else self.key()
        if key in ("without", "on", "with", "not", "primary", "nulls"):
            return self.unsupported(f"{key} {self.key(1)}".upper().rstrip(" (") + " in this position")
        if key in ("using", "inherits", "like", "zerofill", "first", "after", "partition"):
            return self.unsupported(key.upper())
        return self.error()

    def items(self, read: Callable[[], Node]) -> list[Node]:
        """Read a list in parentheses."""
        self.expect("(")
        items = self.listed(read)
        if not self.accept(")"):
            raise self.unexpected()
        return items

    def plain_name(self) -> Node:
        """Consume a name without qualifiers."""
        if not self.is_name():
            raise self.error(
                "expected a name" + "; a reserved word needs double quotes" * self.key().isalpha()
            )
        return self.identifier()

    def relation(self) -> Node:
        """Consume the name of a table, view or index. Its schema, if it has one, becomes ``db``."""
        if self.key(1) != ".":
            return self.plain_name()
        schema = self.identifier(is_label=True)
        self.take()
        (name := self.plain_name()).args["db"] = schema
        return name

    def signed_integer(self) -> int:
        """Consume a 64-bit integer."""
        sign, digits = self.accept("-", "+"), self.key()
        if not digits.isdecimal() or len(digits) > 19 or not -(1 << 63) <= int(sign + digits) < 1 << 63:
            raise self.error("expected a 64-bit integer")
        return int(sign + self.take().text)

    def accept_collation(self) -> bool:
        """Consume COLLATE, which must name the order of code points."""
        if not self.accept("collate"):
            return False
        self.accept("=")
        self.accept_schema("pg_catalog")
        if self.is_postgres and self.peek().kind not in ("word", "quoted"):
            raise self.error()
        name = self.content(self.peek())
        if name.lower() not in _BINARY_COLLATIONS and not name.lower().endswith("_bin"):
            raise self.unsupported(f"COLLATE {name[:80]}", "strings compare by code point")
        self.take()
        return True

    # Columns

    def column_definition(self) -> Node:
        """Read a column. Its constraints, in ``expressions``, have the form of table constraints."""
        name, constraints, nullabilities = self.plain_name(), list[Node](), set[str]()
        node = Node(
            "add column", name.start, this=name, expressions=constraints, is_postgres=self.is_postgres
        )
        args, start = node.args, self.peek().start
        if serial := self.accept(*_SERIALS):
            args["to"] = Node("column type", start, ColumnDef("", _SERIALS[serial], declared=serial))
            args["identity"], args["is_serial"] = Node("identity", start, Identity()), True
        else:
            args["to"] = self.column_type()
        while True:
            label = self.plain_name().name if self.accept("constraint") else ""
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
                    args["default"] = self.stored(*AFTER_DEFAULT, above=Level.IS)
                elif word == "generated" and self.key(2) == "(" and self.accept("always as"):
                    args["generated"] = self.enclosed(self.stored)
                    if not (self.is_postgres or self.key() == "stored"):
                        raise self.unsupported("a generated column without STORED")
                    self.expect("stored")
                else:
                    args["identity"] = (
                        self.identity() if word == "generated" else Node("identity", -1, Identity())
                    )
            elif self.accept("comment", "character set"):
                self.value_of("string", "quoted", "word")
            elif label and self.is_postgres:
                raise self.error()
            elif not self.accept_collation():
                break
        if self.key() == "as" and not self.is_postgres:
            raise self.unsupported("this form of a generated column", "use GENERATED ALWAYS AS (...) STORED")
        args["is_required"] = "not null" in nullabilities or "identity" in args
        if self.is_postgres and args["is_required"] and "null" in nullabilities:
            raise self.failure(f'conflicting NULL/NOT NULL declarations for column "{name.name}"', name.start)
        return node

    def column_type(self) -> Node:
        """Read the type of a column. The node's value is a `ColumnDef` without a name."""
        start = self.peek().start
        if self.key(1) == ".":
            raise self.unsupported(f"the type {self.peek().text}.{self.content(self.peek(2))}"[:200])
        if word := self.accept("json", "jsonb"):
            kind, declared = read_array_suffix(self, DataType.STRING, word)
        else:
            kind, declared = read_declared_type(self)
        if kind.is_integer and self.accept("unsigned"):
            kind, declared = unsigned(kind), f"{type_name(kind).lower()} unsigned"
        if self.key() in ("[", "[]", "array"):
            raise self.unsupported("this array type", "write one pair of empty brackets, as in INTEGER[]")
        length = ColumnDef("", kind, declared=declared).string_type.length
        max_length = length if length and self.accept("enforced") else 0
        is_normalised = bool(self.accept("normalized"))
        column = ColumnDef("", kind, declared=declared, max_length=max_length, is_normalised=is_normalised)
        return Node("column type", start, column)

    def identity(self) -> Node:
        """Read what follows GENERATED."""
        is_always = self.expect("always", "by default") == "always"
        self.expect("as identity")
        options = self.enclosed(self.sequence_options) if self.key() == "(" else {}
        if "owner" in options or "restart" in options:
            raise self.unsupported("OWNED BY or RESTART in the options of an identity", "use START")
        identity, name = self.identity_of(options, is_always=is_always), options.get("name", "")
        return Node("identity", -1, identity, sequence=name, is_postgres=self.is_postgres)

    def identity_of(self, options: dict[str, Any], *, is_always: bool = False) -> Identity:
        """Convert the result of `sequence_options`."""
        step = options.get("step", 1)
        bound = options.get("minimum" if step > 0 else "maximum")
        start = options.get("start", (1 if step > 0 else -1) if bound is None else bound)
        # In the store's dialect, the bounds only supply the start.
        kept = {
            x: options[x]
            for x in ("minimum", "maximum", "cycles", "cache")
            if x in options and self.is_postgres
        }
        return Identity(start, step, is_always, **kept)

    def sequence_options(self) -> dict[str, Any]:
        """Read the options of an identity column or a sequence; see `sequence_option`."""
        options: dict[str, Any] = {}
        while option := self.sequence_option():
            if self.is_postgres and option.keys() <= options.keys():
                raise self.failure("conflicting or redundant options", self.peek(-1).start)
            options |= option
        return options

    def sequence_option(self) -> dict[str, Any]:
        """Read one option, if any: a field of `Identity`, ``restart``, ``type``, ``owner`` or ``name``."""
        if not self.is_postgres:
            self.refuse("cycle", hint="generated values never repeat")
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
        parts = [] if phrase.endswith("none") else [self.plain_name().name]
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
        others = () if self.is_postgres else ("key", "index", "fulltext", "spatial")
        has_columns = self.key(2) == "(" and self.peek(3).kind != "number"
        is_followed = has_columns or second in ("(", "key", "index", "nulls", "using")
        return is_followed and first in ("check", "unique", "exclude", *others)

    def table_constraint(self) -> Node:
        """Read a table constraint with its optional name."""
        node = self._constraint(self.plain_name().name if self.accept("constraint") else "")
        if node is None:
            self.refuse("exclude", *(() if self.is_postgres else ("fulltext", "spatial")))
            raise self.error("expected PRIMARY KEY, UNIQUE, CHECK or FOREIGN KEY")
        return node

    def _constraint(self, name: str, column: Node | None = None) -> Node | None:
        """Read what follows ``CONSTRAINT name``, in the definition of `column` or else of a table."""
        start = self.peek().start
        kind = self.accept("primary key", "unique", "check", "references" if column else "foreign key")
        if not kind and (column or not self.tolerate("key", "index")):
            return None
        node = Node({"references": "foreign key", "": "index"}.get(kind, kind), start, {}, name=name)
        args = node.args
        if kind == "check":
            args["this"] = self.enclosed(self.stored)
            node.value = self.attributes("a check", "is_enforced", "is_valid")
        elif node.key == "foreign key":
            args["columns"] = [column.copy()] if column else self.items(self.plain_name)
            if not column:
                self.expect("references")
            self._reference(node)
        else:
            self._key(node, column)
        return node

    def _key(self, node: Node, column: Node | None) -> None:
        """Read the rest of a primary key, a unique constraint or MySQL's ``KEY name (columns)``."""
        args, is_primary = node.args, node.key == "primary key"
        if node.key == "unique":
            self.tolerate("key", "index")
            node.value = self.nulls_distinct()
        if column:
            args["columns"] = [column.copy()]
            self.accept(*("asc", "desc") * is_primary)
        elif node.key != "index" and self.accept("using index"):
            args["index"] = self.plain_name()
        elif is_primary and self.key(2) == "autoincrement" and self.accept("("):
            args["columns"], args["is_generated"] = [self.plain_name()], True
            self.expect("autoincrement )")
        else:
            if self.is_name() and not (is_primary or self.is_postgres):
                args["name"] = self.identifier().name
            self.refuse("using", hint="list the columns")
            args["columns"] = self.items(self.plain_name if self.is_postgres else self.key_column)
            args["expressions"] = self.included()
        if is_primary:
            self.attributes("a primary key")
        elif node.key == "unique":
            node.value |= self.attributes(
                "a unique constraint", "is_enforced", "is_deferred", "is_deferrable"
            )

    def included(self) -> list[Node]:
        """Read INCLUDE. The store's dialect ignores it, so that a key outlasts these columns."""
        columns = self.items(self.plain_name) if self.accept("include") else []
        return columns if self.is_postgres else []

    def nulls_distinct(self) -> dict[str, Any]:
        """Consume the treatment of NULL in a unique key, and return the field that it sets."""
        phrase = self.accept("nulls distinct", "nulls not distinct")
        return {"are_nulls_distinct": phrase == "nulls distinct"} if phrase else {}

    def key_column(self) -> Node:
        """Consume a column of a key, whose order has no effect."""
        name = self.plain_name()
        self.accept_collation()
        self.accept("asc", "desc")
        self.accept("nulls first", "nulls last")
        return name

    def _reference(self, node: Node) -> None:
        fields, node.args["table"] = node.value, self.relation()
        node.args["expressions"] = self.items(self.plain_name) if self.key() == "(" else []
        while clause := self.accept("on delete", "on update") or (self.tolerate if fields else self.accept)(
            "match"
        ):
            if clause == "match":
                if self.key() == "partial":
                    raise self.unsupported("MATCH PARTIAL", "use MATCH SIMPLE or MATCH FULL")
                fields["is_match_full"] = self.expect("simple", "full") == "full"
            else:
                fields[clause.replace(" ", "_")] = action = self.expect(*ACTIONS)
                if action.startswith("set") and self.key() == "(":
                    if clause == "on update":
                        raise self.unsupported(f"a column list with ON UPDATE {action.upper()}")
                    node.args["cleared"] = self.items(self.plain_name)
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
