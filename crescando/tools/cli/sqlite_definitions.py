"""Translate the tables, indexes and views of a SQLite dump.

Every name is quoted as its definition spells it, since SQLite ignores case but keeps it. Expressions are read
in the store's grammar, which shares SQLite's truncating casts, order of NULLs and names of outputs, and are
printed by `crescando.sql.postgres.reflection`. One that has no equivalent is passed on as it is written.
"""

import re
from collections.abc import Iterator, Mapping
from contextlib import suppress

from msgspec.structs import replace

from crescando.catalog.constraints import quoted
from crescando.errors import StatementError
from crescando.query.ddl.rendering import built_in_type, entry_name
from crescando.schema import ColumnDef, TableSchema
from crescando.sql.lexer import Scanner
from crescando.sql.lexicon import OPAQUE
from crescando.sql.parser import parse
from crescando.sql.postgres.reflection import Definitions
from crescando.sql.postgres.reflection.store_dialect import UNTRANSLATED, translated_query
from crescando.sql.tokens import Token
from crescando.tools.cli.sqlite_types import ColumnTypes
from crescando.tools.cli.sqlite_values import Insert, folded, literal, unquoted

_TABLE_CONSTRAINTS = ("constraint", "primary", "unique", "check", "foreign")
_AFTER_TYPE = (*_TABLE_CONSTRAINTS, "not", "null", "default", "collate", "references", "generated", "as")
_CONSTANTS = ("null", "true", "false", "current_date", "current_time", "current_timestamp")
_SPELLING = re.compile(
    rf'(?i)\b(?P<empty>default)\s*""(?!")|{OPAQUE}'
    r"|\bas\s+(?P<type>real|int|integer|numeric)(?=\s*\))"
    r"|\b(?P<clock>date|datetime)\s*\(\s*'now'\s*\)"
)
_EQUIVALENTS = {
    "default": "DEFAULT ''",
    "real": "AS DOUBLE",
    "int": "AS BIGINT",
    "integer": "AS BIGINT",
    "numeric": "AS VARDECIMAL",
    "date": "CURRENT_DATE",
    "datetime": "CURRENT_TIMESTAMP",
}

Term = list[Token]
"""One token, or a pair of parentheses with everything between them."""


class Table:
    """A CREATE TABLE statement, and the types that its rows leave possible.

    `head` is the translation of what precedes the columns, and `body` is the rest of the statement.
    """

    def __init__(self, name: str, head: str, body: str) -> None:
        self.name, self._head = name, head
        self._text = f"{head}{_standard(body)}"
        elements = next(x for x in _terms(_tokens(self._text)) if x[0].text == "(")
        self._tail = self._text[elements[-1].end :]
        self._elements: list[tuple[ColumnTypes | None, list[Term]]] = []
        self._by_name: dict[str, ColumnTypes] = {}
        self._stored: list[ColumnTypes] = []
        for terms in _items(elements):
            if terms[0][0].is_word(*_TABLE_CONSTRAINTS):
                self._elements.append((None, terms))
            else:
                self._add_column(terms)

    def _add_column(self, terms: list[Term]) -> None:
        after = next((n for n, x in enumerate(terms) if n and x[0].is_word(*_AFTER_TYPE)), len(terms))
        declared = self._text[terms[1][0].start : terms[after - 1][-1].end] if after > 1 else ""
        column = self._by_name[folded(terms[0][0].text)] = ColumnTypes(unquoted(terms[0][0].text), declared)
        self._elements.append((column, terms[after:]))
        if not any(each[0].is_word("as") for each in terms):
            self._stored.append(column)

    def spelled(self, column: str) -> str:
        """Return a name in quotes, in the case of the column that it means."""
        known = self._by_name.get(folded(column))
        return quoted(known.name if known else unquoted(column))

    def add(self, insert: Insert, location: str) -> None:
        """Apply the affinities to the rows of a statement, and rule out the types that do not hold them."""
        columns = [self._by_name.get(folded(name)) for name in insert.columns] or self._stored
        for row in insert.rows:
            for index, (column, value) in enumerate(zip(columns, row, strict=False)):
                if column is None or value is None:
                    continue
                row[index] = column.add(value)
                if not column.types:
                    raise StatementError(
                        f"{location}: no type holds both {literal(value):.60} and the earlier values of "
                        f"column {column.name} of table {self.name}, such as {literal(column.first):.60}; "
                        "convert them to one type in SQLite, or declare a column of numbers and strings "
                        "as TEXT in the dump",
                        sqlstate="42804",
                    )

    def _keys(self, word: str) -> Iterator[tuple[list[str], list[Term]]]:
        """Yield the columns of each constraint that has a keyword, and the terms after that keyword."""
        for column, terms in self._elements:
            for at in (n for n, each in enumerate(terms) if each[0].is_word(word)):
                listed = next((each for each in terms if each[0].text == "("), [])
                yield [column.name.lower()] if column else _names(listed), terms[at + 1 :]

    def follow_parents(self, tables: Mapping[str, Table]) -> None:
        """Change foreign key columns to the types of the parent's columns, if their values fit."""
        for names, target in self._keys("references"):
            if not target or (parent := tables.get(folded(target[0][0].text))) is None:
                continue
            listed = _names(target[1]) if target[1:] else []
            referenced = listed or next((key for key, _ in parent._keys("primary")), [])
            for name, parent_column in zip(names, referenced, strict=False):
                if name in self._by_name and parent_column in parent._by_name:
                    self._by_name[name].prefer(parent._by_name[parent_column].type)

    @property
    def schema(self) -> TableSchema:
        """The columns with the best types so far, for typing the expressions that use them."""
        columns = tuple(ColumnDef(each.name, each.type) for each in self._by_name.values())
        return TableSchema(self.name, columns, "")

    def sql(self, tables: Mapping[str, Table]) -> str:
        """Return the statement with the chosen types."""
        lines = []
        for column, terms in self._elements:
            own = ColumnDef(column.name, column.type) if column else None
            head = [quoted(own.name), built_in_type(own)] if own else []
            lines.append(" ".join([*head, *self._clauses(terms, own, tables)]))
        return f"{self._head}(\n    " + ",\n    ".join(lines) + f"\n){self._tail}"

    def _clauses(
        self, terms: list[Term], column: ColumnDef | None, tables: Mapping[str, Table]
    ) -> Iterator[str]:
        """Translate the constraints of a column or of the table. Each term is known by the word before it."""
        previous = ""
        parent: Table | None = None
        for term in terms:
            first, is_list = term[0], term[0].text == "("
            if previous == "constraint":
                yield quoted(unquoted(first.text))
            elif previous == "references":
                parent = tables.get(folded(first.text))
                yield quoted(parent.name) if parent else first.text
            elif previous == "default" and column:
                yield self._default(term, column)
            elif previous in ("check", "as") and is_list:
                yield f"({self.expression(term, column if previous == 'as' else None)})"
            elif previous in ("key", "unique") and is_list:
                yield self._column_list(term)
            elif parent and is_list:
                yield parent._column_list(term)
            elif "match" not in (previous, first.text.lower()):  # SQLite ignores MATCH.
                yield self._text[first.start : term[-1].end]
            is_name = previous in ("constraint", "references", "default")
            previous = "" if is_name else first.text.lower()

    def _column_list(self, term: Term) -> str:
        """Translate the columns of a key, whose order has no effect."""
        items = []
        for name, *rest in _items(term):
            words = [each[0].text for each in rest if not each[0].is_word("asc", "desc")]
            options = re.sub(r"(?i)collate binary", "", " ".join(words))
            items.append(f"{self.spelled(name[0].text)} {options}".rstrip())
        return f"({', '.join(items)})"

    def _default(self, term: Term, column: ColumnDef) -> str:
        first = term[0]
        if first.kind == "quoted" or (first.kind == "word" and not first.is_word(*_CONSTANTS)):
            return literal(unquoted(first.text))  # SQLite takes a name for a string.
        return first.text if first.text in ("-", "+") else f"({self.expression(term, column)})"

    def expression(self, tokens: list[Token], column: ColumnDef | None = None) -> str:
        """Translate an expression on a row, or the value for a column."""
        written = " ".join(self.spelled(each.text) if each.kind == "quoted" else each.text for each in tokens)
        definitions = Definitions({}, entry_name)
        if column:
            sql = definitions.default(self.schema, replace(column, default=written))
        else:
            sql = definitions.expression(self.schema, written)
        return written if sql.startswith(f"{UNTRANSLATED}(") else sql


def index_sql(head: str, body: str, table: Table) -> str:
    """Translate a CREATE INDEX, whose `body` follows the name of the table."""
    text = f"{head}{_standard(body)}"
    terms = _terms(_tokens(text))
    at = next(n for n, each in enumerate(terms) if each[0].text == "(")
    keys = []
    for key in _items(terms[at]):
        tokens = [token for term in key for token in term]
        order = f" {tokens.pop().text}" if tokens[1:] and tokens[-1].is_word("asc", "desc") else ""
        if tokens[2:] and tokens[-2].is_word("collate"):
            # The order of an index that is only recorded has no effect, but the equality of a key has.
            is_needed = terms[1][0].is_word("unique") and not tokens[-1].is_word("binary")
            order = f" COLLATE {tokens[-1].text}" * is_needed + order
            del tokens[-2:]
        keys.append(
            (f"({table.expression(tokens)})" if tokens[1:] else table.spelled(tokens[0].text)) + order
        )
    predicate = [token for term in terms[at + 2 :] for token in term]
    return f"{head} ({', '.join(keys)})" + (f" WHERE {table.expression(predicate)}" if predicate else "")


def view_sql(name: str, head: str, body: str, schemas: dict[str, TableSchema]) -> str:
    """Translate a CREATE VIEW, whose `body` follows its name, and add the view to `schemas`."""
    text = f"{head}{_standard(body)}"
    terms = _terms([each for each in _tokens(text) if each.start >= len(head)])
    names = [unquoted(each[0][0].text) for each in _items(terms[0])] if terms else []
    if (start := next((each[0].end for each in terms if each[0].is_word("as")), None)) is None:
        return text
    query = text[start:]
    view: TableSchema | None = None
    with suppress(StatementError):
        tree = parse(query).tree
        for node in tree.walk():
            if node.key == "identifier":
                node.args["quoted"] = False  # SQLite ignores case even in quotes.
        view = translated_query(name, tree, schemas)
    if view:
        query = "\n" + Definitions(schemas, entry_name).view(view).removesuffix(";")
        renamed = (replace(x, name=y) for x, y in zip(view.columns, names, strict=False))
        schemas[name] = replace(view, columns=(*renamed, *view.columns[len(names) :]))
    return head + (f" ({', '.join(map(quoted, names))})" if names else "") + f" AS{query}"


def _standard(sql: str) -> str:
    """Replace the casts, the clocks and the empty default that only SQLite reads as it does."""

    def equivalent(found: re.Match[str]) -> str:
        word = found["empty"] or found["type"] or found["clock"]
        return _EQUIVALENTS[word.lower()] if word else found[0]

    return _SPELLING.sub(equivalent, sql)


def _tokens(statement: str) -> list[Token]:
    return Scanner(statement).tokens[:-1]


def _terms(tokens: list[Token]) -> list[Term]:
    terms: list[Term] = []
    depth = 0
    for token in tokens:
        if depth <= 0:
            terms.append([])
        terms[-1].append(token)
        depth += (token.text == "(") - (token.text == ")")
    return terms


def _items(listed: Term) -> list[list[Term]]:
    """Split a list in parentheses at its own commas. Any other term has no items."""
    items: list[list[Term]] = [[]]
    for term in _terms(listed[1:-1]):
        if term[0].text == ",":
            items.append([])
        else:
            items[-1].append(term)
    return [each for each in items if each]


def _names(listed: Term) -> list[str]:
    return [folded(each[0][0].text) for each in _items(listed)]
