"""Parses queries, and resolves their names as PostgreSQL does."""

from __future__ import annotations

from collections.abc import Sequence
from dataclasses import replace

from crescando.errors import PostgresError
from crescando.sql.postgres.cursor import Scope, columns_of, name_list, spaced
from crescando.sql.postgres.expressions import Expressions, Query
from crescando.sql.postgres.literals import quoted_name, unsupported
from crescando.sql.postgres.types import INT4, INT8, UNKNOWN
from crescando.sql.postgres.values import (
    Value,
    cast,
    common_type,
    range_checked,
    required,
    scalar,
    unified,
)

UNNAMED = "?column?"

_AFTER_OUTPUTS = ("from", "where", "union", "intersect", "except", "order", "limit", "returning", ";")
_JOINS = (
    *("join", "inner join", "cross join"),
    *(f"{side} {outer}join" for side in ("left", "right", "full") for outer in ("", "outer ")),
)
_LOCKS = ("for update", "for share", "for no key update", "for key share")


class Queries(Expressions):
    """The part of the parser that reads queries."""

    _recursive: tuple[Scope, str, list[str]] | None = None
    """The recursive WITH query whose columns the next operand of a set operation defines."""
    _is_distinct = False
    """Whether the SELECT just read has a plain DISTINCT."""

    def query(self) -> Query:
        """Read a query."""
        outer = self.scope
        recursive, self._recursive = self._recursive, None
        level = self.scope = Scope(outer)
        prefix = self.with_clause()
        body = self._operand()
        if recursive:
            recursive[0].queries[recursive[1]] = _renamed(list(map(scalar, body.outputs)), recursive[2])
        body = self._set_operations(body, level, ("union", "except", "intersect"))
        suffix = spaced(self._sort_clause(body.outputs), self._limits(), self._lock())
        self.scope = outer
        columns = [replace(each, is_required=False) for each in body.outputs]
        return Query(columns, lambda outputs: spaced(prefix, body.write(outputs), suffix))

    def with_clause(self) -> str:
        """Read a WITH clause into the current scope, if there is one."""
        if not (keyword := self.accept("with recursive", "with")):
            return ""

        def one() -> str:
            name = self.name()
            names = self.names() if self.key() == "(" else []
            self.expect("as")
            self.accept("materialized", "not materialized")
            if self.key(1) in ("insert", "update", "delete"):
                raise unsupported("a write in WITH", position=self.peek(1).start + 1)
            self._recursive = (self.scope, name, names) if keyword != "WITH" else None
            sql, outputs = self.enclosed(self.query).finished()
            self.scope.queries[name] = _renamed(outputs, names)
            return f"{quoted_name(name)}{name_list(names) if names else ''} AS ({sql})"

        return f"{keyword} {', '.join(self.listed(one))}"

    def _set_operations(self, left: Query, level: Scope, keywords: tuple[str, ...]) -> Query:
        while keyword := self.accept(*keywords):
            operator = spaced(keyword, "ALL" * (self.accept("all", "distinct") == "ALL"))
            self.scope = level
            right = self._operand()
            if keyword != "INTERSECT":
                right = self._set_operations(right, level, ("intersect",))
            left, self.scope = _combined(left, operator, right), level
        return left

    def _operand(self) -> Query:
        """Read a SELECT, VALUES or query in parentheses, and leave its scope current."""
        if self.key() == "(":
            inner = self.enclosed(self.query)
            return Query(inner.outputs, lambda outputs: f"({inner.write(outputs)})")
        if self.accept("values"):
            return self._values()
        self.scope = Scope(self.scope)
        if self.accept("table"):
            source = self._table()
            return Query(self.scope.columns, lambda outputs: f"SELECT {_written(outputs)} FROM {source}")
        self.expect("select")
        return self._select()

    def _values(self) -> Query:
        rows = self.listed(lambda: self.enclosed(lambda: self.listed(self.expression)))
        if len(set(map(len, rows))) > 1:
            raise PostgresError("42601", "VALUES lists must all be the same length")
        columns = [unified(column, "VALUES") for column in zip(*rows, strict=True)]
        written = (
            ", ".join(range_checked(x).sql for x in row) for row in zip(*(x for x, _ in columns), strict=True)
        )
        outputs = [Value(f'"column{n}"', kind, name=f"column{n}") for n, (_, kind) in enumerate(columns, 1)]
        return _opaque(f"VALUES ({'), ('.join(written)})", outputs)

    def _select(self) -> Query:
        # The outputs can only be resolved after FROM.
        start, source = self.at, ""
        self.at += self.find(*_AFTER_OUTPUTS)
        middle = self.at
        if self.accept("from"):
            source = f"FROM {self.sources()}"
        end, self.at = self.at, start
        quantifier, on = self.accept("distinct on", "distinct", "all"), self.at
        if quantifier == "DISTINCT ON":
            self.expect("(")
            self.at += self.find() + 1
        outputs, stars = self.outputs()
        self.refuse("into", hint="Use CREATE TABLE AS.")
        if source and self.at != middle:
            raise self.error()
        end = end if source else self.at
        if quantifier == "DISTINCT ON":
            self.at = on
            keys = self.enclosed(lambda: self.listed(lambda: self._sort_value(outputs).sql))
            quantifier += f" ({', '.join(keys)})"
        self.at = end
        rest = spaced(source, self.where(), self._grouping(outputs), self._windows())
        self._is_distinct = quantifier == "DISTINCT"
        return Query(outputs, lambda final: spaced("SELECT", quantifier, _written(final, stars), rest))

    def where(self) -> str:
        """Read a WHERE clause, if there is one."""
        return f"WHERE {self.condition('WHERE')}" if self.accept("where") else ""

    def outputs(self) -> tuple[list[Value], list[tuple[int, str, list[Value]]]]:
        """Read a select list. Also return the index, the SQL and the columns of each ``*``."""
        outputs: list[Value] = []
        stars = []
        while not outputs or self.accept(","):
            position = self.peek().start + 1
            if self.key(1) == self.key(3) == "." and self.key(4) == "*":
                self.accept("public .")
            if self.key() == "*" or (self.key(1), self.key(2)) == (".", "*"):
                alias = "" if self.key() == "*" else self.name()
                self.expect("*", ". *")
                columns = self.scope.table(alias, position) if alias else self.scope.columns
                if not columns:
                    raise PostgresError(
                        "42601", "SELECT * with no tables specified is not valid", position=position
                    )
                stars.append((len(outputs), f"{quoted_name(alias)}.*" if alias else "*", columns))
                outputs += columns
            else:
                value = self.expression()
                name = self.name(is_label=True) if self.accept("as") or self.is_name() else value.name
                outputs.append(replace(value, name=name or UNNAMED))
        return outputs, stars

    def returning(self) -> tuple[str, list[Value]]:
        """Read a RETURNING clause, if there is one."""
        if not self.accept("returning"):
            return "", []
        outputs, stars = self.outputs()
        outputs = list(map(scalar, outputs))
        return f"RETURNING {_written(outputs, stars)}", outputs

    def _grouping(self, outputs: Sequence[Value]) -> str:
        def item() -> str:
            is_set = self.key(1) == "(" and self.key() in ("rollup", "cube")
            if keyword := self.accept("rollup", "cube") if is_set else self.accept("grouping sets"):
                self.scope.has_null_rows = True
                return f"{keyword} ({', '.join(self.enclosed(lambda: self.listed(item)))})"
            if self.accept("( )"):
                return "()"
            is_column = any(each.name == self.peek().value for each in self.scope.columns)
            if not (is_column and self.is_name()) and (index := self._output_index(outputs, "GROUP BY")):
                return str(index)
            value = self.expression()
            return (
                f"({', '.join(x.sql for x in value.items)})"
                if value.type.name == "record"
                else _key(scalar(value)).sql
            )

        keys = f"GROUP BY {', '.join(self.listed(item))}" if self.accept("group by") else ""
        return spaced(keys, f"HAVING {self.condition('HAVING')}" if self.accept("having") else "")

    def _windows(self) -> str:
        def one() -> str:
            return f"{quoted_name(self.name())} {self.expect('as')} {self.window()}"

        return f"WINDOW {', '.join(self.listed(one))}" if self.accept("window") else ""

    def _output_index(self, outputs: Sequence[Value], clause: str) -> int:
        """Consume the position or name of an output and return the position; 0 if something else follows."""
        token, after = self.peek(), self.key(1)
        is_continued = after in ("is", "in", "not", "like", "ilike", "between", "and", "or", "at", "collate")
        if is_continued or not (after in ("", ",", ")", ";") or after.isalpha()):
            return 0
        if token.kind == "string" or (token.kind == "number" and not token.value.isdigit()):
            raise PostgresError("42601", f"non-integer constant in {clause}", position=token.start + 1)
        if token.kind == "number":
            if not 1 <= (index := self.integer()) <= len(outputs):
                raise PostgresError("42P10", f"{clause} position {index} is not in select list")
            return index
        found = [n for n, x in enumerate(outputs, 1) if x.name == token.value] if self.is_name() else []
        if len({outputs[n - 1].sql.rpartition('".')[2] for n in found}) > 1:
            raise PostgresError("42702", f'{clause} "{token.value}" is ambiguous', position=token.start + 1)
        self.at += bool(found)
        return found[0] if found else 0

    def _sort_value(self, outputs: Sequence[Value], *, is_distinct: bool = False) -> Value:
        if not (index := self._output_index(outputs, "ORDER BY")):
            start, value = self.at, scalar(self.expression())
            if is_distinct and (value.is_wide or value.is_total):
                # The output has a cast, so the store would not recognize the expression.
                written = [self.inputs.resolved(each.sql) for each in (value, *outputs)]
                index = written.index(written[0], 1) if written[0] in written[1:] else 0
            elif any(value.sql == quoted_name(each.name) != each.sql for each in outputs):
                self.at, self.scope.is_qualifying = start, True
                value = self.expression()
            if not index:
                return replace(value, sql=value.bare) if value.is_total else _key(value)
        return replace(outputs[index - 1], sql=str(index))

    def _sort_clause(self, outputs: Sequence[Value]) -> str:
        if not self.accept("order by"):
            return ""
        is_distinct = self._is_distinct
        keys = self.listed(lambda: self.sort_key(self._sort_value(outputs, is_distinct=is_distinct)))
        return f"ORDER BY {', '.join(keys)}"

    def _limits(self) -> str:
        def count(place: str) -> str:
            value = required(self.expression(), INT8, place)
            return "" if value.is_null else f"{place} {value.sql}"

        limit = offset = ""
        for _ in range(2):
            if not offset and self.accept("offset"):
                offset = count("OFFSET")
                self.accept("rows", "row")
            elif not limit and self.accept("limit"):
                limit = "" if self.accept("all") else count("LIMIT")
            elif not limit and self.accept("fetch first", "fetch next"):
                limit = "LIMIT 1" if self.key() in ("row", "rows") else count("LIMIT")
                self.expect("rows", "row")
                self.refuse("with ties")
                self.expect("only")
        return spaced(limit, offset)

    def _lock(self) -> str:
        """Read a locking clause, for which the store validates the whole query at the commit."""
        if not self.accept(*_LOCKS):
            return ""
        if self.accept("of"):
            self.listed(self.name)
        self.refuse("nowait", "skip locked", hint="There are no row locks; a conflict fails the commit.")
        return "FOR UPDATE"

    def sources(self) -> str:
        """Read the items of FROM into the current scope."""
        return ", ".join(self.listed(self._joined))

    def _joined(self) -> str:
        first = len(self.scope.columns)
        sql = self._table()
        while (natural := self.accept("natural")) or self.key() in (
            "join",
            "inner",
            "cross",
            "left",
            "right",
            "full",
        ):
            join, middle = self.expect(*_JOINS), len(self.scope.columns)
            self.scope.has_null_rows |= join.startswith(("LEFT", "RIGHT", "FULL"))
            sql = spaced(sql, natural, join, self._table())
            left, right = self.scope.columns[first:middle], self.scope.columns[middle:]
            if natural:
                names = [x.name for x in left if any(x.name == y.name for y in right)]
            elif join == "CROSS JOIN":
                continue
            elif self.expect("on", "using") == "ON":
                sql += f" ON {self.condition('JOIN/ON')}"
                continue
            else:
                names = self.names()
                sql += f" USING {name_list(names)}"
            merged = []
            for name in names:
                pair = [Scope(columns=side).column("", name, 0) for side in (left, right)]
                merged.append(Value(quoted_name(name), common_type(pair, "JOIN/USING"), name=name))
            self.scope.columns[first:] = merged + [x for x in left + right if x.name not in names]
        return sql

    def _table(self) -> str:
        lateral = self.accept("lateral")
        if self.is_query():
            scope = self.scope
            self.scope = scope if lateral else Scope(scope.parent, queries=scope.queries)
            sql, columns = self.enclosed(self.query).finished()
            self.scope, name = scope, f"subquery {len(scope.tables)}"
            sql = spaced(lateral, f"({sql})")
        elif self.key() == "(":
            sql = f"({self.enclosed(self._joined)})"
            self.refuse("as", hint="Give the aliases to the joined tables.")
            return sql
        elif self.accept("generate_series (", "pg_catalog . generate_series ("):
            arguments = self.listed(self.expression)
            if any(each.type.category in ("time", "interval") for each in arguments):
                hint = "Add integers to a date: SELECT date '2024-01-01' + n FROM generate_series(0, 30) n."
                raise unsupported("generate_series of dates or timestamps", hint)
            bounds, kind = unified([*arguments, Value("", INT4)], "generate_series")
            self.expect(")")
            self.refuse("with ordinality")
            if not kind.is_integer:
                raise unsupported(f"generate_series of {kind}")
            ahead = int(self.key() == "as")
            name = self.peek(ahead).value if self.is_name(ahead) else "generate_series"
            sql = spaced(lateral, f"generate_series({', '.join(x.sql for x in bounds[:-1])})")
            columns = [Value("", kind, name=name)]
        else:
            self.accept("only")
            start, name = self.at, self.object_name()
            if self.key() == "(":
                raise unsupported(f"the function {name} in FROM", position=self.peek(-1).start + 1)
            is_qualified = self.at > start + 1
            found = None if is_qualified else self._with_query(name)
            columns = found or columns_of(self.schema_of(name))
            sql = "public." * bool(is_qualified and self._with_query(name)) + quoted_name(name)
        alias = self.name() if self.accept("as") or self.is_name() else name
        names = self.names() if self.key() == "(" else []
        self.refuse("tablesample")
        self.scope.add(alias, _renamed(columns, names))
        if sql == quoted_name(alias) and not names:
            return sql
        return f"{sql} AS {quoted_name(alias)}{name_list(names) if names else ''}"

    def _with_query(self, name: str) -> list[Value] | None:
        scope: Scope | None = self.scope
        while scope and name not in scope.queries:
            scope = scope.parent
        return scope.queries[name] if scope else None


def _key(value: Value) -> Value:
    """Keep the store from reading a constant key, such as ``1::int``, as an output position."""
    return cast(value.sql, value.type) if value.type.is_integer and value.sql[0] in "\0$" else value


def _renamed(columns: Sequence[Value], names: Sequence[str]) -> list[Value]:
    if len(names) > len(columns):
        raise PostgresError("42P10", f"{len(columns)} columns are available but {len(names)} are specified")
    if not names:
        return list(columns)
    return [Value("", x.type, name=names[i] if i < len(names) else x.name) for i, x in enumerate(columns)]


def _written(outputs: Sequence[Value], stars: Sequence[tuple[int, str, list[Value]]] = ()) -> str:
    """Write a select list, with ``*`` where its columns were not converted."""
    parts = []
    for value in map(range_checked, outputs):
        name = quoted_name(value.name)
        is_column = value.sql == name or (value.sql.endswith(f'".{name}') and value.sql.count('"') == 4)
        parts.append(value.sql if is_column and value.sql[0] == '"' else f"{value.sql} AS {name}")
    for index, sql, columns in stars:
        if [x.sql for x in outputs[index : index + len(columns)]] == [x.sql for x in columns]:
            parts[index : index + len(columns)] = [sql] + [""] * (len(columns) - 1)
    return ", ".join(filter(None, parts))


def _opaque(sql: str, outputs: list[Value]) -> Query:
    """Return a query whose outputs are converted by selecting from it."""

    def write(final: Sequence[Value]) -> str:
        if [x.sql for x in final] == [x.sql for x in outputs]:
            return sql
        return f"SELECT {_written(final)} FROM ({sql}) AS q{name_list([x.sql[1:-1] for x in outputs])}"

    return Query(outputs, write)


def _combined(left: Query, operator: str, right: Query) -> Query:
    if len(left.outputs) != len(right.outputs):
        raise PostgresError(
            "42601", f"each {operator.split(' ')[0]} query must have the same number of columns"
        )
    sides: tuple[list[Value], list[Value]] = [], []
    outputs = []
    for n, pair in enumerate(zip(left.outputs, right.outputs, strict=True), 1):
        values, kind = unified(pair, operator.split(" ")[0])
        for side, old, new in zip(sides, pair, values, strict=True):
            side.append(old if old.type == UNKNOWN and old.is_null else replace(new, name=old.name))
        outputs.append(Value(f'"column{n}"', kind, name=pair[0].name))
    return _opaque(f"{left.write(sides[0])} {operator} {right.write(sides[1])}", outputs)
