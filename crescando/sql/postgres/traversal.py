"""Binds SEARCH and CYCLE, which add columns to both terms of a recursive query.

Each is a string, or an array of them, with the text form of a row. Its `Meaning` makes it sort by its fields.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.catalog.datatypes.collations import UNICODE
from crescando.compute.functions import records
from crescando.errors import PostgresError
from crescando.sql.postgres import arrays, meanings, operators, rows
from crescando.sql.postgres.bound_values import Meaning, Strength
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.scope import BoundQuery, numbered, position_of, selected_from
from crescando.sql.postgres.types import INT8, TEXT, UNKNOWN
from crescando.sql.postgres.values import Value, cast, invoked, scalar, unified, widened
from crescando.sql.tree import Node, binary, function, literal


class Traversal:
    """The clauses of one WITH query, whose `columns` are those of its non-recursive term.

    `marks` are the values of TO and DEFAULT, if it has a CYCLE clause.
    """

    def __init__(self, cte: Node, columns: Sequence[Value], marks: Sequence[Value]) -> None:
        self._search, self._cycle = cte.args.get("search"), cte.args.get("cycle")
        self._columns = columns
        self._marks, self._mark_type = unified(marks, "CYCLE")
        self._searched = self._positions(self._search)
        self._tracked = self._positions(self._cycle)
        self.names = self._added_names()
        for position in self._tracked:
            _require_equality(columns[position])

    def _positions(self, clause: Node | None) -> list[int]:
        """Return the indexes of the columns that a clause lists."""
        if clause is None:
            return []
        names, positions = [each.name for each in self._columns], list[int]()
        for each in clause.expressions:
            subject, at = f'{clause.key} column "{each.name}"', position_of(each)
            if each.name not in names:
                raise PostgresError("42601", f"{subject} not in WITH query column list", position=at)
            if names.index(each.name) in positions:
                raise PostgresError("42701", f"{subject} specified more than once", position=at)
            positions.append(names.index(each.name))
        return positions

    def _added_names(self) -> list[str]:
        nodes = [self._search.this] if self._search else []
        if self._cycle:
            nodes += self._cycle.this, self._cycle.args["path"]
        taken = {each.name for each in self._columns}
        for each in nodes:
            if each.name in taken:
                message = f'column name "{each.name}" already used in WITH query column list'
                raise PostgresError("42601", message, position=position_of(each))
            taken.add(each.name)
        return [each.name for each in nodes]

    def start(self, term: BoundQuery) -> BoundQuery:
        """Return the non-recursive term with the added columns."""
        tree, outputs = term.finished()
        own, added = numbered(outputs), list[Value]()
        if self._search:
            fields = [own[n] for n in self._searched]
            if self._search.value == "depth":
                added.append(_path(None, _row(fields)))
            else:
                added.append(_row([Value(literal(0), INT8), *fields]))
        if self._cycle:
            added += self._marks[1], _path(None, _row([own[n] for n in self._tracked]))
        return self._selecting(tree, own, added)

    def step(self, term: BoundQuery) -> BoundQuery:
        """Return the recursive term with the added columns. It does not continue from a row with a cycle."""
        if term.scope is None or not (carried := term.scope.carried):
            raise PostgresError(
                "0A000",
                "with a SEARCH or CYCLE clause, the recursive reference must be at the top level "
                "of the right-hand SELECT",
            )
        if len(term.outputs) != (width := len(self._columns)):
            raise PostgresError("42601", "each UNION query must have the same number of columns")

        def typed(index: int, value: Value) -> Value:
            return widened(value, self._columns[index].type) if value.type == UNKNOWN else scalar(value)

        tree, outputs = replace(term, outputs=[*term.outputs, *carried]).converted(typed)
        columns, added, where = numbered(outputs), list[Value](), None
        if self._search:
            before, fields = columns[width], [columns[n] for n in self._searched]
            if self._search.value == "depth":
                added.append(replace(_path(before, _row(fields)), meaning=before.meaning))
            else:
                added.append(replace(_row([_next_depth(before), *fields]), meaning=before.meaning))
        if self._cycle:
            mark, path = columns[-2:]
            fields = [columns[n] for n in self._tracked]
            branch = Node("if", this=_is_visited(fields, path), true=self._marks[0].node)
            added.append(Value(Node("case", ifs=[branch], default=self._marks[1].node), self._mark_type))
            added.append(replace(_path(path, _row(fields)), meaning=path.meaning))
            where = Node("where", this=operators.compared(mark, "<>", self._marks[0]).node)
        return self._selecting(tree, columns, added, where)

    def _selecting(
        self, tree: Node, columns: list[Value], added: Sequence[Value], where: Node | None = None
    ) -> BoundQuery:
        def build(outputs: Sequence[Value]) -> Node:
            select = selected_from(tree, columns, outputs)
            if where:
                select.args["where"] = where
            return select

        named = [replace(each, name=name) for each, name in zip(added, self.names, strict=True)]
        return BoundQuery([*columns[: len(self._columns)], *named], build)


def _require_equality(field: Value) -> None:
    if meanings.is_loose(field.meaning) or (
        rows.is_spelled_freely(field) and rows.comparison_kind(field) == meanings.UNORDERED
    ):
        raise unsupported(f'CYCLE on the column "{field.name}" of type {field.type}', "Cast it to text.")


def _row(fields: Sequence[Value]) -> Value:
    row = rows.text_form(fields)
    source_type = meanings.RECORD + "".join(map(rows.comparison_kind, fields))
    return replace(row, meaning=Meaning(UNICODE, Strength.COLUMN, source_type))


def _path(before: Value | None, row: Value) -> Value:
    """Append a row to a path, or begin one."""
    path = scalar(arrays.of_items([row], TEXT.array))
    if before:
        path = invoked("array_cat", before, path, result=TEXT.array)
    return replace(path, meaning=row.meaning)


def _next_depth(row: Value) -> Value:
    digits = function("split_part", function("substr", row.node, literal(2)), literal(","), literal(1))
    return Value(binary(cast(digits, INT8).node, "+", literal(1)), INT8)


def _is_visited(fields: Sequence[Value], path: Value) -> Node:
    row = _row(fields)
    if not any(map(rows.is_spelled_freely, fields)):
        return function("array_has", path.node, row.node)
    kinds = literal("".join(map(rows.comparison_kind, fields)).replace(meanings.UNORDERED, records.STRING))
    return function(
        "array_has", function("record_keys", path.node, kinds), function("record_key", row.node, kinds)
    )
