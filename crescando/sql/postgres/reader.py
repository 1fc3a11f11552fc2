"""The parser, set up for PostgreSQL's dialect, whose built-in types it resolves."""

from collections.abc import Sequence

from crescando.catalog.datatypes import STORED_AS
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.strings import StringType
from crescando.catalog.names import SCHEMA
from crescando.errors import PostgresError
from crescando.schema import ColumnDef, DataType
from crescando.sql.column_input import with_normal_form
from crescando.sql.dialects import POSTGRES, SYSTEM_SCHEMAS
from crescando.sql.lexer import Scanner
from crescando.sql.parser.merges import Merges
from crescando.sql.parser.queries import TEMPORARY
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.types import FLOAT4, FLOAT8, OF_STORED, SPELLINGS, WITH_PRECISION, Type
from crescando.sql.tree import Node
from crescando.sql.type_names import type_named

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

_PHRASES = {
    "double precision": "double",
    "blob sub_type text": "text",
    **{f"{word} varying": "varchar" for word in ("character", "char", "nchar", "bpchar")},
}


class PostgresParser(Merges):
    """Parses a query or a write in ``text[start:end]``. The `value` of a built-in type is its `Type`.

    In a long INSERT, consecutive rows of constants become one ``rows`` node, whose value is their span.
    """

    new_owner = ""
    """The role that DDL names as an owner."""

    def __init__(self, text: str, start: int = 0, end: int | None = None) -> None:
        scanner = Scanner(text, POSTGRES, start, end)
        self.n_parameters = max(map(int, scanner.keys), default=-1) + 1
        self.creation: Node | None = None
        """The CREATE TABLE for which an INTO clause stands. Its ``expression`` is that SELECT."""
        self.other_types: list[Node] = []
        """The ``type`` nodes with a name that only the store has built in; see `resolve_other_types`."""
        super().__init__(text, scanner.tokens, POSTGRES, scanner.values)

    def type_name(self) -> Node:
        """Read the name of a type, and resolve it."""
        before = self.key(-1) if self.at else ""
        is_cast = before in ("::", "as")
        qualifiers: list[str] = []
        while self.key(1) == "." and len(qualifiers) < 2:
            qualifiers.append(self.label())
            self.take()
        node = self._written_type()
        word, (database, schema) = node.this, ["", "", *qualifiers][-2:]
        is_bit_string = word == "bit" and schema in ("", *SYSTEM_SCHEMAS) and not node.args["is_array"]
        if is_cast and is_bit_string and len(node.value) == 1:
            node.value = Type(word, node.value[0])
            return node
        name = word if node.quoted and word == "char" else SPELLINGS.get(word)
        if word == "double" and not node.args["is_phrase"]:  # Alone, it can be the name of a user's type.
            name = None
        if name is None or (node.quoted and name != word) or schema not in ("", SCHEMA, *SYSTEM_SCHEMAS):
            if word in _UNSUPPORTED and schema in ("", *SYSTEM_SCHEMAS):
                # The binder accepts such a cast in an unreachable branch, and in a range of ctid.
                is_expression = before == "::" or (before == "as" and self.key() == ")")
                if not is_expression or self.key() == "varying":
                    raise unsupported(f'the type "{word}"', position=node.start + 1)
                node.args["is_unsupported"] = True
            node.args.update(is_defined=True, db=schema, catalog=database)  # Only the binder has the catalog.
            if not (schema or node.quoted) and type_named(word):
                self.other_types.append(node)
            return node
        if schema:
            node.args["db"] = schema  # A source can have a type of this name in public.
        node.value = _sized(word, name, node.value)._replace(is_array=node.args["is_array"])
        return node

    def _written_type(self) -> Node:
        """Read a type without qualifiers. The node's value is its modifiers."""
        start, is_quoted = self.peek().start, self.peek().kind == "quoted"
        if phrase := self.accept(*_PHRASES):
            word = _PHRASES[phrase]
        else:
            word = self.accept("binary") or self.identifier().this
        sizes = self.enclosed(lambda: self.listed(self.integer)) if self.key() == "(" else []
        if word in ("timestamp", "time") and not self.accept("without time zone"):
            word += "tz" * bool(self.accept("with time zone"))
        fields = self._interval_fields() if word == "interval" else ""
        is_array = bool(self.accept("array"))
        if self.accept("["):
            is_array = True
            if self.key() != "]":
                self.integer()  # PostgreSQL ignores the size too.
            self.expect("]")
            if self.key() == "[":
                raise self.unsupported("an array of several dimensions")
        facts = {"quoted": is_quoted, "is_array": is_array, "is_sized": bool(sizes), "fields": fields}
        return Node("type", start, tuple(sizes), this=word, is_phrase=bool(phrase), **facts)

    def relation(self) -> Node:
        """See `Elements.relation`."""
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


def use_built_in(node: Node) -> None:
    """Replace one of `PostgresParser.other_types` by PostgreSQL's equivalent, in place."""
    stored, sizes = type_named(node.this), node.value
    assert stored is not None
    kind = OF_STORED[stored]
    if node.this == "nvarchar" or (kind.name == "text" and sizes):
        kind = Type("varchar")
    elif (kind.is_integer or kind.name == "bytea") and len(sizes) == 1:
        sizes = ()  # As in TINYINT(1) and VARBINARY(16), which have no limit here.
    node.value = _sized(node.this, kind.name, sizes)._replace(is_array=node.args["is_array"])
    node.args.update(is_defined=False, stored_as=stored)


def built_in_column_type(node: Node) -> Node:
    """Return the type of a column for a ``type`` node that has a `Type`."""
    kind: Type = node.value
    if node.args.get("stored_as") is DataType.INT8 and not kind.is_array:
        return Node("column type", -1, ColumnDef("", DataType.INT8))  # It is read as a smallint.
    if fields := node.args.get("fields"):
        if "second" not in fields:
            raise unsupported(f"a column of type interval {fields}", "Omit the fields.", node.start + 1)
        kind = kind._replace(length=min(int(fields.partition("(")[2][:-1] or -1), 6) + 1)
    if kind.name not in STORED_AS:
        raise unsupported(f"a column of type {kind}", position=node.start + 1)
    return column_type_of(kind)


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
