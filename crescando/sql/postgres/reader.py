"""The parser, set up for PostgreSQL's dialect, whose built-in types it resolves."""

from __future__ import annotations

from collections.abc import Sequence

from crescando.catalog.names import SCHEMA
from crescando.datatypes import STORED_AS
from crescando.datatypes.registry import PRECISION_MAX
from crescando.datatypes.strings import StringType
from crescando.errors import PostgresError
from crescando.schema import ColumnDef
from crescando.sql.column_input import with_normal_form
from crescando.sql.dialects import POSTGRES, SYSTEM_SCHEMAS
from crescando.sql.lexer import Scanner
from crescando.sql.parser.comments import CommentParser
from crescando.sql.parser.locks import LockParser
from crescando.sql.parser.namespaces import SchemaParser
from crescando.sql.parser.queries import TEMPORARY
from crescando.sql.parser.sequences import SequenceParser
from crescando.sql.parser.user_types import TypeParser
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import FLOAT4, FLOAT8, SPELLINGS, WITH_PRECISION, Type
from crescando.sql.tree import Node

_DECLARED_DIGITS_MAX = 1_000
_REDUCED_SCALE_MAX = 30
"""For a column with more than `PRECISION_MAX` digits; a larger scale would leave too few whole digits."""

_UNSUPPORTED = frozenset(
    """aclitem bit box cid circle datemultirange daterange int4multirange int4range
    int8multirange int8range jsonpath line lseg macaddr macaddr8 nummultirange numrange path
    pg_lsn pg_snapshot point polygon record refcursor regcollation regconfig regdictionary regoper
    regoperator tid timetz tsmultirange tsquery tsrange tstzmultirange tstzrange tsvector
    txid_snapshot unknown varbit void xid8 xml""".split()  # noqa: SIM905
)
"""Built-in types of PostgreSQL, which are refused instead of reported as unknown."""


class PostgresParser(LockParser, CommentParser, SchemaParser, SequenceParser, TypeParser):
    """Parses ``text[start:end]``. The `value` of a ``type`` node is its `Type`, if it is built in.

    In a long INSERT, consecutive rows of constants become one ``rows`` node, whose value is their span.
    """

    def __init__(self, text: str, start: int = 0, end: int | None = None) -> None:
        scanner = Scanner(text, POSTGRES, start, end)
        self.n_parameters = max(map(int, scanner.keys), default=-1) + 1
        self.creation: Node | None = None
        """The CREATE TABLE for which an INTO clause stands. Its ``expression`` is that SELECT."""
        super().__init__(text, scanner.tokens, POSTGRES, scanner.values)

    def type_name(self) -> Node:
        """Read the name of a type, and resolve it."""
        before = self.key(-1) if self.at else ""
        is_cast = before in ("::", "as")
        qualifiers: list[str] = []
        while self.key(1) == "." and len(qualifiers) < 2:
            qualifiers.append(self.label())
            self.take()
        node = super().type_name()
        word, (database, schema) = node.this, ["", "", *qualifiers][-2:]
        is_bit_string = word == "bit" and schema in ("", *SYSTEM_SCHEMAS) and not node.args["is_array"]
        if is_cast and is_bit_string and len(node.value) == 1:
            node.value = Type(word, node.value[0])
            return node
        name = word if node.quoted and word == "char" else SPELLINGS.get(word)
        if name is None or (node.quoted and name != word) or schema not in ("", SCHEMA, *SYSTEM_SCHEMAS):
            if word in _UNSUPPORTED and schema in ("", *SYSTEM_SCHEMAS):
                # The binder accepts such a cast in an unreachable branch, and in a range of ctid.
                is_expression = before == "::" or (before == "as" and self.key() == ")")
                if not is_expression or self.key() == "varying":
                    raise unsupported(f'the type "{word}"', position=node.start + 1)
                node.args["is_unsupported"] = True
            node.args.update(is_defined=True, db=schema, catalog=database)  # Only the binder has the catalog.
            return node
        if schema:
            node.args["db"] = schema  # A source can have a type of this name in public.
        node.value = _sized(word, name, node.value)._replace(is_array=node.args["is_array"])
        return node

    def column_type(self) -> Node:
        """See `Parser.column_type`."""
        node = self.type_name()
        if node.args.get("is_defined"):
            return Node("column type", node.start, this=node)
        kind: Type = node.value
        if fields := node.args.get("fields"):
            if "second" not in fields:
                raise unsupported(f"a column of type interval {fields}", "Omit the fields.", node.start + 1)
            kind = kind._replace(length=min(int(fields.partition("(")[2][:-1] or -1), 6) + 1)
        if kind.name not in STORED_AS:
            raise unsupported(f"a column of type {kind}", position=node.start + 1)
        return column_type_of(kind)

    def relation(self) -> Node:
        """Read a name with its qualifiers, for `resolve_names`."""
        start, table = self.peek().start, self.table_name()
        qualifiers = {"db": table.db, "catalog": table.text("catalog")}
        return Node("identifier", start, this=table.name, quoted=True, role="relation", **qualifiers)

    def into(self, select: Node) -> None:
        """Record an INTO clause as `creation`."""
        if self.creation:
            raise self.error()
        self.take()
        is_temporary = (self.is_name(1) or self.key(1) == "table") and self.accept(
            "unlogged", *TEMPORARY
        ) in TEMPORARY
        self.accept("table")
        flags = {"is_temporary": is_temporary, "may_exist": False, "is_empty": False, "modifier": ""}
        self.creation = Node("create table", select.start, this=self.relation(), expression=select, **flags)


def column_type_of(kind: Type) -> Node:
    """Return the type of a column that holds values of `kind`, and enforces its length."""
    if kind.name == "numeric":
        if kind.length > PRECISION_MAX and kind.scale > _REDUCED_SCALE_MAX:
            raise unsupported(f"a column of type numeric({kind.length},{kind.scale})", "Omit the precision.")
        kind = kind._replace(length=min(kind.length, PRECISION_MAX), is_vardecimal=not kind.length)
    limit = kind.length if kind.is_stored_as_string else 0
    column = ColumnDef("", kind.data_type, declared=declared_of(kind), max_length=limit, enum=kind.enum)
    return Node("column type", -1, with_normal_form(column))


def declared_of(kind: Type) -> str:
    """Return the `ColumnDef.declared` from which `type_of` recovers what the store's type does not convey."""
    element = kind.element
    if kind.only_pads:
        name = f"bpchar({kind.length})"
    elif element.is_stored_as_string and element.name not in ("text", "anyenum"):
        name = str(StringType(kind.name, kind.length))
    elif kind.name in WITH_PRECISION and kind.length:
        name = f"{kind.name}({kind.length - 1})"
    elif kind.name == "numeric" and kind.is_array and kind.length:
        name = f"numeric({kind.length},{kind.scale})"
    else:
        return ""
    return name + "[]" * kind.is_array


def _sized(word: str, name: str, sizes: Sequence[int]) -> Type:
    """Return the type `name`, spelled `word`, with its modifiers."""
    if not sizes:
        return Type(name, int(name == "bpchar" != word))
    size, scale = sizes[0], sizes[-1] * (len(sizes) > 1)
    if name == "numeric" and len(sizes) <= 2 and 1 <= size <= _DECLARED_DIGITS_MAX:
        if scale > size:
            raise unsupported(f"numeric({size},{scale})", "The scale cannot exceed the precision.")
        return Type(name, size, scale)
    if len(sizes) == 1:
        if name in ("varchar", "bpchar") and 1 <= size <= 10_485_760:
            return Type(name, size)
        if word == "float" and 1 <= size <= 53:
            return FLOAT4 if size <= 24 else FLOAT8
        if name in WITH_PRECISION:
            return Type(name, min(size, 6) + 1)
    raise PostgresError("22023", f"invalid modifier for type {Type(name)}")
