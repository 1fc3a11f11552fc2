"""Rewrites a PostgreSQL query on the catalog for DuckDB.

The two grammars agree on clauses and operators, so this parses only operands and table references. Every
name is quoted and every function and relation is checked, which keeps DuckDB's own features out of reach.
"""

from __future__ import annotations

from collections.abc import Sequence
from functools import lru_cache
from typing import NamedTuple

from crescando.constraints import quoted
from crescando.sql.postgres import Token, tokens
from crescando_postgres.catalog import terms
from crescando_postgres.catalog.builtin import RESERVED, TYPES, TYPES_BY_OID, parse_array, type_named
from crescando_postgres.catalog.functions import FUNCTIONS
from crescando_postgres.catalog.relations import COLUMN_TYPES, RELATIONS
from crescando_postgres.catalog.terms import Term, literal
from crescando_postgres.errors import PgError

_DEPTH_MAX = 64
_PARAMETERS_MAX = 65_535
_WITH = "with "
"""Prefixes the names of WITH queries, so that one that is out of scope cannot denote a relation of DuckDB."""
_NAMESPACES = ("pg_catalog", "information_schema")
_NILADIC = {"current_catalog", "current_role", "current_schema", "current_timestamp", "current_user"}
_NILADIC |= {"session_user", "user"}
_CONSTANTS = {"null": "", "true": "bool", "false": "bool"}
_SYNTAX = (RESERVED - _NILADIC - {"array", "case", "cast", *_CONSTANTS}) | {"between", "values"}
_FOLLOWERS = {
    "by": ("order", "group", "partition"),
    "first": ("nulls", "fetch"),
    "last": ("nulls",),
    "next": ("fetch",),
    "recursive": ("with",),
}
"""Unreserved words that are keywords after one of some others."""
_LEADERS = {"nulls": ("first", "last"), "partition": ("by",), "materialized": ("(",), "rows": ("only",)}
_LEADERS |= {"row": ("only",)}
"""Unreserved words that are keywords before one of some others."""
_CLAUSES = {"select", "from", "where", "group", "having", "window", "order", "limit", "offset", "fetch"}
_CLAUSES |= {"union", "intersect", "except", "values", "with"}
_COMPARISONS = {"=", "<>", "<", ">", "<=", ">="}
_OPERATORS = _COMPARISONS | {*"+-*/%&|~,", "||", "!~", "~*", "!~*", "<<", ">>", "@>", "<@", "&&", "->", "->>"}
_TYPE_WORDS = ("precision", "varying", "with", "without", "time", "zone")


class Query(NamedTuple):
    """A rewritten query.

    `fragments` alternates between SQL and parameter numbers. `parameter_oids` are the types that the query
    implies, or 0. `others` are the relations that it names outside the catalog.
    """

    fragments: tuple[str, ...]
    parameter_oids: tuple[int, ...]
    relations: frozenset[str]
    others: tuple[str, ...]
    reads_schemas: bool


def rewrite(text: str) -> Query:
    """Rewrite one query. Raises `PgError` if it is malformed or uses what the catalog lacks."""
    terms.check_length(text)
    return _cached(text) if len(text) < 20_000 else _Rewriter(text).query()


@lru_cache(maxsize=256)
def _cached(text: str) -> Query:
    return _Rewriter(text).query()


def _syntax(sql: str) -> Term:
    return Term(sql, "syntax")


def _split(parts: Sequence[Term]) -> list[list[Term]]:
    groups: list[list[Term]] = [[]] if parts else []
    for part in parts:
        if part.sql == ",":
            groups.append([])
        else:
            groups[-1].append(part)
    return groups


class _Rewriter:
    def __init__(self, text: str) -> None:
        literal(text)  # NUL, which this refuses, delimits the parameters in the result.
        self._text, self._tokens = text, tokens(text)
        while self._tokens and self._tokens[-1].text == ";":
            self._tokens.pop()
        self._at = self._depth = 0
        self._parameters: dict[int, str] = {}
        self._relations: set[str] = set()
        self._others: list[str] = []
        self._with_names: set[str] = set()
        self._reads_schemas = False

    def query(self) -> Query:
        if self._peek() not in ("select", "with", "values", "table", "("):
            raise PgError("0A000", "the system catalogs can only be queried")
        sql = self._joined(self._sequence(None)).sql
        kinds = (self._parameters.get(n + 1) for n in range(max(self._parameters, default=0)))
        oids = tuple(TYPES[each].oid if each else 0 for each in kinds)
        reads = self._reads_schemas or bool(self._others or self._relations - {"pg_type", "pg_settings"})
        return Query(tuple(sql.split("\0")), oids, frozenset(self._relations), tuple(self._others), reads)

    # Tokens

    def _token(self, ahead: int = 0) -> Token:
        at, end = self._at + ahead, len(self._text)
        return self._tokens[at] if 0 <= at < len(self._tokens) else Token("end", "", end)

    def _peek(self, ahead: int = 0) -> str:
        """Return a word or symbol, or the empty string for any other token."""
        token = self._token(ahead)
        return token.value if token.kind in ("word", "operator") else ""

    def _take(self, *values: str) -> bool:
        if found := all(self._peek(n) == value for n, value in enumerate(values)):
            self._at += len(values)
        return found

    def _expect(self, value: str) -> None:
        if not self._take(value):
            raise self._error()

    def _error(self) -> PgError:
        token = self._token()
        near = f'or near "{token.text[:100]}"' if token.kind != "end" else "end of input"
        return PgError("42601", f"syntax error at {near}", position=token.start + 1)

    def _name(self) -> str:
        if (token := self._token()).kind not in ("word", "quoted"):
            raise self._error()
        self._at += 1
        return token.value

    def _path(self) -> list[str]:
        path = [self._name()]
        while self._peek() == "." and self._peek(1) != "*":
            self._at += 1
            path.append(self._name())
        return path

    def _declaration(self, prefix: str = "") -> str:
        """Read an alias or the name of a WITH query, and its column list."""
        sql, columns = quoted(prefix + self._name()), list[str]()
        if self._take("("):
            while not columns or self._take(","):
                columns.append(quoted(self._name()))
            self._expect(")")
        return f"{sql}({', '.join(columns)})" if columns else sql

    # Clauses

    def _is_keyword(self) -> bool:
        word, before, after = self._peek(), self._peek(-1), self._peek(1)
        if self._token().kind != "word" or (word in ("left", "right") and after == "("):
            return False
        return (
            word in _SYNTAX
            or before in _FOLLOWERS.get(word, ())
            or after in _LEADERS.get(word, ())
            or (word == "escape" and self._token(1).kind == "string")
        )

    def _sequence(self, closer: str | None, clause: str = "") -> list[Term]:
        """Read terms through `closer`. The clause "call" is an argument list, where FROM names no table."""
        self._depth += 1
        if self._depth > _DEPTH_MAX:
            raise PgError("54001", f"a catalog query can be nested at most {_DEPTH_MAX} levels deep")
        parts: list[Term] = []
        expects_table = clause == "from"
        while not (self._take(closer) if closer else self._token().kind == "end"):
            word, before = self._peek(), parts[-1].sql if parts else ""
            if before == "as" and clause == "select":
                name = self._name()
                parts.append(Term(quoted(name), "name", name))
            elif self._take("similar", "to"):  # DuckDB would take the pattern as a regular expression.
                raise PgError("0A000", "SIMILAR TO is not supported in catalog queries; use LIKE or ~")
            elif self._take("collate"):
                self._path()  # Every collation here is "C".
            elif self._take("operator", "("):
                self._take("pg_catalog", ".")
                parts.append(self._operator())
                self._expect(")")
            elif self._is_keyword():
                self._at += 1
                parts += map(_syntax, ("select", "*", "from") if word == "table" else (word,))
                is_clause = word in _CLAUSES and (
                    word != "from" or (before != "distinct" and clause != "call")
                )
                clause = word if is_clause else clause
                expects_table = word in ("join", "table", "lateral") or (is_clause and word == "from")
            elif self._token().kind == "operator" and word != "(":
                parts.append(self._operator())
                expects_table = word == "," and clause == "from"
            elif clause == "with" and before in ("with", "recursive", ","):
                self._with_names.add(self._token().value)
                parts.append(Term(self._declaration(_WITH)))
            else:
                parts.append(self._table() if expects_table else self._operand())
                expects_table = False
        self._depth -= 1
        return parts

    def _operator(self) -> Term:
        if (symbol := self._peek()) not in _OPERATORS:
            raise self._error()
        self._at += 1
        return _syntax(symbol)

    def _table(self) -> Term:
        default = ""
        if self._take("("):
            sql = f"({self._joined(self._sequence(')', 'from')).sql})"
        elif (path := self._path())[-1] != "pg_get_keywords" and self._take("("):
            sql, default = self._table_function(path[-1]), f" AS {quoted(path[-1])}"
        else:
            self._take("(", ")")
            sql, default = self._relation(path), f" AS {quoted(path[-1])}"
        if self._take("as") or (self._token().kind in ("word", "quoted") and not self._is_keyword()):
            return Term(f"{sql} AS {self._declaration()}")
        return Term(sql + default)

    def _relation(self, path: list[str]) -> str:
        name, relation = path[-1], RELATIONS.get(path[-1])
        if len(path) == 1 and name in self._with_names:
            return quoted(_WITH + name)
        if relation and relation.namespace == ["pg_catalog", *path][-2]:
            self._relations.add(name)
        else:
            self._others.append(".".join(path))
        return f"memory.main.{quoted(name)}"

    def _table_function(self, name: str) -> str:
        parts = self._sequence(")", "call")
        arguments = self._arguments(parts)
        ordinality = " WITH ORDINALITY" * self._take("with", "ordinality")
        if name == "unnest" and len(arguments) > 1:  # In a select list, DuckDB unnests lists in parallel.
            lists = [each.sql for each in arguments]
            lists += [f"range(1, 1 + greatest({', '.join(f'len({x})' for x in lists)}))"] * bool(ordinality)
            return f"(SELECT {', '.join(f'unnest({x})' for x in lists)})"
        if name == "generate_series":
            return f"generate_series({', '.join(self._cast(x, 'int8').sql for x in arguments)}){ordinality}"
        if template := terms.SETS.get((name, len(arguments))):
            values = template.format(*(each.sql for each in arguments))
        else:
            values = f"[{self._call(name, parts).sql}]"
        if name in ("_pg_expandarray", "pg_options_to_table"):
            return f"(SELECT unnest({values}, recursive := true))"
        return f"unnest({values}){ordinality}"

    def _joined(self, parts: Sequence[Term]) -> Term:
        """Return consecutive terms as one."""
        if len(parts) == 1:
            return parts[0]
        parts = self._operations(list(parts))
        result: list[str] = []
        names: list[str] = []
        item: list[Term] | None = None
        for n, part in enumerate((*parts, _syntax(""))):
            is_clause = part.sql in _CLAUSES and parts[n - 1].sql != "distinct"
            if item is not None and (is_clause or part.sql in (",", "")):
                result.append(self._output(item, names))
                item = [] if part.sql == "," else None
            elif item is not None and (
                item or (part.sql not in ("distinct", "all", "on") and result[-1] != "on")
            ):
                item.append(part)
                continue
            result.append(part.sql)
            item = [] if part.sql == "select" else item
        return Term(" ".join(result), name=names[0] if names else "?column?")

    def _output(self, item: list[Term], names: list[str]) -> str:
        """Return an item of a select list, named as in PostgreSQL."""
        sql = " ".join(each.sql for each in item)
        if not item:
            return "NULL"  # An empty list is legal, and usual under EXISTS.
        last = item[-1]
        has_alias = (
            len(item) > 1 and last.role == "name" and (item[-2].role != "syntax" or item[-2].sql == "as")
        )
        names.append(last.name if has_alias or len(item) == 1 else "?column?")
        return (
            sql if has_alias or (len(item) == 1 and last.role != "value") else f"{sql} AS {quoted(names[-1])}"
        )

    def _operations(self, parts: list[Term]) -> list[Term]:
        """Adapt the operators whose meaning differs, and infer the types of their parameters."""
        for n in range(1, len(parts) - 1):
            left, operator, right = parts[n - 1], parts[n].sql, parts[n + 1]
            if operator in _COMPARISONS:
                parts[n - 1], parts[n + 1] = self._like(left, right.type), self._like(right, left.type)
            elif operator == "||":
                parts[n - 1], parts[n + 1] = terms.printable(left), terms.printable(right)
            elif operator in ("limit", "offset"):
                self._like(right, "int8")
            elif operator == "in":
                for each in right.items:
                    self._like(each, parts[n - 2].type if left.sql == "not" else left.type)
            elif operator in ("any", "some", "all") and left.sql in _COMPARISONS and len(right.items) == 1:
                self._quantified(parts, n)
            elif operator in ("like", "ilike"):
                end = n + 1
                while end + 2 < len(parts) and parts[end + 1].sql == "||":
                    end += 2
                if end + 1 == len(parts) or parts[end + 1].sql != "escape":
                    parts[end] = Term(parts[end].sql + r" ESCAPE '\'")
        return parts

    def _like(self, term: Term, kind: str) -> Term:
        """Cast a parameter, or a string that DuckDB cannot convert, to the type of the other operand."""
        if term.parameter and not self._parameters[term.parameter]:
            self._parameters[term.parameter] = "text" if kind.startswith("reg") else kind
        is_structured = kind.startswith("_") or kind == "regproc"
        return terms.cast(term, kind) if is_structured and term.string is not None else term

    def _quantified(self, parts: list[Term], n: int) -> None:
        """Adapt ``x = ANY (array)`` and the like, where `n` is the index of the quantifier."""
        array, kind = parts[n + 1].items[0], parts[n - 2].type
        self._like(array, f"_{kind}" if f"_{kind}" in TYPES else "_text")
        elements = [each.sql for each in array.items] if array.name == "array" else []
        if array.string is not None:
            elements = list(map(literal, parse_array(array.string)))
            parts[n + 1] = Term(f"([{', '.join(elements)}])")
        operator = {("=", False): "IN", ("<>", True): "NOT IN"}.get((parts[n - 1].sql, parts[n].sql == "all"))
        if operator and elements:  # Unlike the elements of a list, those of IN take the operand's type.
            parts[n - 1 : n + 2] = _syntax(operator), _syntax(" "), Term(f"({', '.join(elements)})")

    # Operands

    def _operand(self) -> Term:
        term = self._primary()
        while True:
            if self._take("::"):
                term = self._cast(term, *self._type())
            elif self._take("["):
                index = self._like(self._joined(self._sequence("]")), "int4")
                term = Term(terms.SUBSCRIPT.format(term.sql, f"({index.sql})"), name=term.name)
            elif self._take("."):
                name = self._name()
                term = Term(f"({term.sql}).{quoted(name)}", name=name)
            else:
                return term

    def _cast(self, term: Term, target: str, modifiers: str = "") -> Term:
        self._reads_schemas |= "regclass" in target
        self._like(term, target)
        return terms.cast(term, target, modifiers)

    def _type(self) -> tuple[str, str]:
        """Read a type, and return its name and modifiers."""
        is_quoted, path = self._token().kind == "quoted", self._path()
        name, modifiers = quoted(path[-1]) if is_quoted or len(path) > 1 else path[-1], []
        while self._peek() in _TYPE_WORDS or self._peek() == "(":
            if self._take("("):
                while self._token().kind == "number":
                    modifiers.append(self._token().value)
                    self._at += 1
                    self._take(",")
                self._expect(")")
            else:
                name += f" {self._name()}"
        modifiers = modifiers or ["1"] * (name in ("char", "character"))
        name += "[]" * self._take("[", "]")
        if path[0] == "information_schema":
            name = "int4" if path[-1] == "cardinal_number" else "text"
        if (found := type_named(name)) is None:
            raise PgError("42704", f'type "{path[-1]}" does not exist')
        return found.name, f"({','.join(modifiers)})" if modifiers else ""

    def _primary(self) -> Term:
        token, word = self._token(), self._peek()
        if token.kind in ("string", "number", "parameter"):
            self._at += 1
            return self._value(token)
        if self._take("("):
            parts = self._sequence(")")
            inner, is_query = self._joined(parts), bool(parts) and parts[0].sql in _CLAUSES
            items = [] if is_query else [x[0] if len(x) == 1 else Term("") for x in _split(parts)]
            return Term(
                f"({inner.sql})", "value", inner.name, inner.type, inner.string, inner.parameter, items
            )
        if self._take("case"):
            return Term(f"CASE {self._joined(self._sequence('end')).sql} END", name="case")
        if self._take("cast", "("):
            inner = self._enclosed(self._sequence("as"))
            term = self._cast(inner, *self._type())
            self._expect(")")
            return term
        if self._take("array", "["):
            items = self._arguments(self._sequence("]"))
            kind = f"_{items[0].type}" if items and f"_{items[0].type}" in TYPES else "_text"
            return Term(f"[{', '.join(x.sql for x in items)}]", name="array", type=kind, items=items)
        if word in ("array", "exists") and self._take(word, "("):
            return Term(f"{word}({self._joined(self._sequence(')')).sql})", name=word)
        if word in _CONSTANTS and self._take(word):
            return Term(word, type=_CONSTANTS[word])
        if self._token(1).kind == "string" and (typed := type_named(word)):
            self._at += 1
            return self._cast(self._primary(), typed.name)
        path = self._path()
        path = path[1:] if len(path) > 1 and path[0] in _NAMESPACES else path
        if self._take("("):
            return self._call(".".join(path), self._sequence(")", "call"))
        if word in _NILADIC and len(path) == 1:
            return self._function(word, [])
        sql = ".".join(map(quoted, path))
        if self._take(".", "*"):
            return Term(f"{sql}.*", "column")
        return Term(sql, "column" if path[1:] else "name", path[-1], COLUMN_TYPES.get(path[-1], ""))

    def _value(self, token: Token) -> Term:
        if token.kind == "string":
            return Term(literal(token.value), string=token.value)
        if token.kind == "number":
            return Term(token.value, type="int4" if token.value.isdecimal() else "")
        if len(token.value) > 5 or not 0 < (number := int(token.value)) <= _PARAMETERS_MAX:
            raise PgError("42P02", f"there is no parameter ${token.value[:20]}", position=token.start + 1)
        self._parameters.setdefault(number, "")
        return Term(f"\0{number}\0", parameter=number)

    def _enclosed(self, parts: Sequence[Term]) -> Term:
        return parts[0] if len(parts) == 1 else Term(f"({self._joined(parts).sql})")

    def _arguments(self, parts: Sequence[Term]) -> list[Term]:
        return list(map(self._enclosed, _split(parts)))

    def _call(self, name: str, parts: Sequence[Term]) -> Term:
        if name == "substring" and len(parts) == 3 and (pattern := parts[2].string) is not None:
            match = f"regexp_extract({parts[0].sql}, {parts[2].sql}, {int('(' in pattern)})"
            return Term(f"CASE WHEN {parts[0].sql} ~ {parts[2].sql} THEN {match} END", name=name)
        if name not in terms.NATIVE and name not in terms.RENAMED:
            return self._function(name, self._arguments(parts))
        if name in ("concat", "concat_ws"):
            parts = [terms.cast(x, "char") if x.type == "bool" else terms.printable(x) for x in parts]
        sql = f"{terms.RENAMED.get(name, name)}({self._joined(parts).sql})"
        for suffix in ("filter", "over"):
            if self._take(suffix, "("):
                sql += f" {suffix} ({self._joined(self._sequence(')')).sql})"
        return Term(sql, name=name, type="_text" if name == "array_agg" else "")

    def _function(self, name: str, arguments: Sequence[Term]) -> Term:
        key, values = (name, len(arguments)), [each.sql for each in arguments]
        if template := terms.TEMPLATES.get(key):
            return Term(template.format(*values), name=name)
        if template := terms.SETS.get(key):
            return Term(f"unnest({template.format(*values)})", name=name)
        if name == "generate_series" and len(arguments) in (2, 3):
            return Term(f"unnest({terms.system_call('series values', arguments).sql})", name=name)
        if name == "pg_typeof" and len(arguments) == 1:
            kind = arguments[0].type or ("unknown" if arguments[0].string is not None else "")
            if kind:
                return Term(terms.cast(Term(str(TYPES[kind].oid)), "regtype").sql, name=name, type="regtype")
        function = None if " " in name else FUNCTIONS.get(name)
        if function is None or not function.n_required <= len(arguments) <= len(function.arguments):
            message = f"function {name} with {len(arguments)} arguments does not exist in catalog queries"
            raise PgError("42883", message)
        self._reads_schemas |= function.reads_schemas
        return terms.system_call(name, list(map(self._like, arguments, function.arguments)))


def bind(query: Query, parameters: Sequence[object], oids: Sequence[int]) -> str:
    """Return the SQL with its parameters as literals of the given types."""
    literals = []
    for value, oid in zip(parameters, oids, strict=True):
        kind = TYPES_BY_OID.get(oid, TYPES["text"])
        if kind.category == "A" and isinstance(value, str):
            value = parse_array(value)
        if kind.name == "char" and isinstance(value, bytes):
            value = value.decode(errors="replace")
        is_untyped = kind.category in "SXZ" and value is not None
        literals.append(
            literal(value) if is_untyped else f"CAST({literal(value)} AS {kind.engine or 'VARCHAR'})"
        )
    return "".join(literals[int(x) - 1] if n % 2 else x for n, x in enumerate(query.fragments))
