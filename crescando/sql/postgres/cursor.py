"""The position in a statement's tokens, and the names in scope there."""

from __future__ import annotations

from collections.abc import Callable, Mapping, Sequence
from dataclasses import dataclass, field, replace
from typing import TypeVar

from crescando.errors import PostgresError
from crescando.schema import TableSchema
from crescando.sql.postgres.fields import table_oid
from crescando.sql.postgres.lexer import Token, scan
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.types import BY_OID, type_of
from crescando.sql.postgres.values import Inputs, Value

T = TypeVar("T")

TOKENS_MAX = 1_000_000

# fmt: off
RESERVED = frozenset({
    "all", "analyse", "analyze", "and", "any", "array", "as", "asc", "asymmetric", "authorization", "binary",
    "both", "case", "cast", "check", "collate", "column", "concurrently", "constraint", "create", "cross",
    "current_date", "current_time", "current_timestamp", "current_user", "default", "deferrable", "desc",
    "distinct", "do", "else", "end", "except", "false", "fetch", "for", "foreign", "from", "full", "grant",
    "group", "having", "ilike", "in", "initially", "inner", "intersect", "into", "is", "isnull", "join",
    "lateral", "leading", "left", "like", "limit", "localtime", "localtimestamp", "natural", "not", "notnull",
    "null", "offset", "on", "only", "or", "order", "outer", "overlaps", "placing", "primary", "references",
    "returning", "right", "select", "session_user", "similar", "some", "symmetric", "table", "tablesample",
    "then", "to", "trailing", "true", "union", "unique", "user", "using", "variadic", "when", "where",
    "window", "with",
})
# fmt: on


@dataclass
class Scope:
    """The columns that one query level can name."""

    parent: Scope | None = None
    tables: dict[str, list[Value]] = field(default_factory=dict)
    columns: list[Value] = field(default_factory=list)
    """What ``*`` selects; the SQL of each is qualified unless USING merged it."""
    queries: dict[str, list[Value]] = field(default_factory=dict)
    """The output columns of each WITH query."""
    has_null_rows: bool = False
    """Whether an outer join or grouping sets can put NULL into any column."""
    is_qualifying: bool = False
    """Whether columns must be written with their table, because an output could hide them."""

    def add(self, alias: str, columns: Sequence[Value]) -> list[Value]:
        """Add a table, and return its columns."""
        if alias in self.tables:
            raise PostgresError("42712", f'table name "{alias}" specified more than once')
        prefix = quoted_name(alias)
        self.tables[alias] = [
            Value(
                f"{prefix}.{quoted_name(x.name)}",
                x.type,
                name=x.name,
                is_required=x.is_required,
                origin=x.origin,
            )
            for x in columns
        ]
        self.columns += self.tables[alias]
        return self.tables[alias]

    def table(self, alias: str, position: int) -> list[Value]:
        """Return the columns of a table of this or an outer level."""
        if alias in self.tables:
            return self.tables[alias]
        if self.parent is None:
            raise PostgresError("42P01", f'missing FROM-clause entry for table "{alias}"', position=position)
        return self.parent.table(alias, position)

    def column(self, alias: str, name: str, position: int) -> Value:
        """Resolve a column; `alias` is empty if the reference is unqualified."""
        scope: Scope | None = self
        while scope:
            found = [x for x in (scope.table(alias, position) if alias else scope.columns) if x.name == name]
            if len(found) > 1:
                raise PostgresError("42702", f'column reference "{name}" is ambiguous', position=position)
            if found:
                is_short = not alias and scope is self and not self.is_qualifying
                return replace(found[0], sql=quoted_name(name)) if is_short else found[0]
            scope = scope.parent
        shown = f"{alias}.{name}" if alias else f'"{name}"'
        raise PostgresError("42703", f"column {shown} does not exist", position=position)


def columns_of(schema: TableSchema) -> list[Value]:
    """Return the columns of a table or view."""
    is_table, oid = not schema.view, table_oid(schema)
    return [
        Value(
            quoted_name(x.name),
            type_of(x),
            name=x.name,
            is_required=is_table and not x.nullable,
            origin=(oid, n),
        )
        for n, x in enumerate(schema.columns, 1)
    ]


class Cursor:
    """Reads the tokens of one statement on demand."""

    def __init__(self, text: str, schemas: Mapping[str, TableSchema], parameter_oids: Sequence[int]) -> None:
        self.text, self.schemas, self.at = text, schemas, 0
        self.tokens: list[Token] = []
        self._keys: list[str] = []
        self._scanner = scan(text)
        self.scope = Scope()
        self.used: dict[str, TableSchema | None] = {}
        self.parameter_oids = parameter_oids
        self.inputs = Inputs(
            {i: BY_OID[oid] for i, oid in enumerate(parameter_oids) if oid and oid in BY_OID}
        )

    def peek(self, ahead: int = 0) -> Token:
        """Return a token; past the last, its kind is "end"."""
        while self.at + ahead >= len(self.tokens):
            if len(self.tokens) > TOKENS_MAX:
                raise PostgresError("54000", f"the statement has more than {TOKENS_MAX:,} tokens")
            token = next(self._scanner, None) or Token("end", "", len(self.text), len(self.text))
            self.tokens.append(token)
            self._keys.append(token.value if token.kind in ("word", "symbol") else "")
        return self.tokens[self.at + ahead]

    def key(self, ahead: int = 0) -> str:
        """Return a token if it is a keyword or symbol, and otherwise an empty string."""
        if self.at + ahead >= len(self._keys):
            self.peek(ahead)
        return self._keys[self.at + ahead]

    def take(self) -> Token:
        """Consume one token."""
        if (token := self.peek()).kind == "end":
            raise self.error()
        self.at += 1
        return token

    def jump(self, offset: int) -> None:
        """Continue at an offset of the text."""
        del self.tokens[self.at :], self._keys[self.at :]
        self._scanner = scan(self.text, offset)

    def accept(self, *phrases: str) -> str:
        """Consume the first of the phrases that follows, and return it in upper case; else return ""."""
        key = self.key()
        for phrase in phrases:
            if key and phrase.startswith(key):
                words = phrase.split(" ")
                if all(self.key(ahead) == word for ahead, word in enumerate(words)):
                    self.at += len(words)
                    return phrase.upper()
        return ""

    def expect(self, *phrases: str) -> str:
        """Like `accept`, but one of the phrases must follow."""
        if found := self.accept(*phrases):
            return found
        raise self.error()

    def refuse(self, *phrases: str, hint: str = "") -> None:
        """Raise if one of these unsupported phrases follows."""
        position = self.peek().start + 1
        if found := self.accept(*phrases):
            raise unsupported(found, hint, position)

    def error(self) -> PostgresError:
        """Return a syntax error at the next token."""
        token = self.peek()
        place = (
            "end of input" if token.kind == "end" else f'or near "{self.text[token.start : token.end]:.200}"'
        )
        return PostgresError("42601", f"syntax error at {place}", position=token.start + 1)

    def is_name(self, ahead: int = 0) -> bool:
        """Check whether a token can be a table, column or alias."""
        token = self.peek(ahead)
        return token.kind == "name" or (token.kind == "word" and token.value not in RESERVED)

    def name(self, *, is_label: bool = False) -> str:
        """Consume a name; a label may also be a reserved word."""
        if not (self.is_name() or (is_label and self.peek().kind == "word")):
            raise self.error()
        return self.take().value

    def listed(self, read: Callable[[], T]) -> list[T]:
        """Read one or more items that are separated by commas."""
        items = [read()]
        while self.accept(","):
            items.append(read())
        return items

    def enclosed(self, read: Callable[[], T]) -> T:
        """Read something in parentheses."""
        self.expect("(")
        found = read()
        self.expect(")")
        return found

    def names(self) -> list[str]:
        """Read a list of names in parentheses."""
        return self.enclosed(lambda: self.listed(self.name))

    def object_name(self) -> str:
        """Consume the name of a table, view or index, with its optional schema."""
        position, name = self.peek().start + 1, self.name()
        if not self.accept("."):
            return name
        if name in ("pg_catalog", "information_schema"):
            raise unsupported(f"the schema {name} in this statement", position=position)
        if name != "public":
            raise PostgresError("3F000", f'schema "{name}" does not exist', position=position)
        return self.name(is_label=True)

    def schema_of(self, name: str) -> TableSchema:
        """Return the table or view whose name was just read."""
        schema = self.used[name] = self.schemas.get(name)
        if schema is None:
            raise PostgresError(
                "42P01", f'relation "{name}" does not exist', position=self.peek(-1).start + 1
            )
        return schema

    def find(self, *keys: str) -> int:
        """Return how far ahead one of `keys`, the end of the enclosing parentheses or the end is."""
        ahead = depth = 0
        while self.peek(ahead).kind != "end":
            key = self.key(ahead)
            depth += (key == "(") - (key == ")")
            if depth < 0:
                break
            if not depth and key in keys and self.key(ahead - 1) not in (".", "as"):
                is_operator = self.key(ahead - 1) == "distinct" and self.key(ahead - 2) in ("is", "not")
                if not is_operator:
                    break
            ahead += 1
        return ahead


def name_list(names: Sequence[str]) -> str:
    """Write names in parentheses."""
    return f"({', '.join(map(quoted_name, names))})"


def spaced(*parts: str) -> str:
    """Join the parts that are not empty."""
    return " ".join(filter(None, parts))
