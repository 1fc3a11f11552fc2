"""Divides a statement with writes in WITH into *parts*: its WITH queries and its main statement.

Each part is an ordinary query or write. It receives the results of the parts that it reads as given rows.
"""

import copy
import dataclasses
from collections.abc import Mapping, Sequence
from functools import partial
from typing import NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.execution.dispatcher import Catalog
from crescando.expressions.values.columns import null_column
from crescando.query.bind.binder import GIVEN_ROWS, bind
from crescando.query.bind.write_statements import bind_write
from crescando.query.logical.plan import Query
from crescando.query.logical.writes import Write
from crescando.schema import ColumnDef, DataType
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.postgres.recursion import references
from crescando.sql.tree import WRITES, Node, Parsed, identifier, table_alias
from crescando.sql.writing_with import WRITING_WITH as WRITING_WITH
from crescando.types import Position


class Input(NamedTuple):
    """Rows that one part passes to another: its result, or the primary keys that it has written."""

    part: Part
    is_keys: bool = False


@dataclasses.dataclass(eq=False)
class Part:
    """A query or write of the statement.

    Attributes
    ----------
    name : str
        What EXPLAIN and errors call it.
    column_names : sequence of str
        The column list of its WITH query.
    inputs : dict
        The rows that it reads, and the names by which its `tree` refers to them.
    n_keys : int
        The number of columns at the end of its RETURNING list that only report the written keys.
    """

    name: str
    tree: Node
    column_names: Sequence[str] = ()
    inputs: dict[Input, str] = dataclasses.field(default_factory=dict)
    n_keys: int = 0

    @property
    def is_write(self) -> bool:
        """Whether it is an INSERT, UPDATE, DELETE or MERGE."""
        return self.tree.key in WRITES

    def name_for(self, rows: Input) -> Node:
        """Make it read some rows, and return the name of their table. No identifier in SQL can equal it."""
        return identifier(self.inputs.setdefault(rows, f"\0input {len(self.inputs)}"))

    def redirect(self, table: Node, rows: Input, label: str) -> None:
        """Make one of its tables stand for some rows. `label` is the table's name in the query."""
        alias = table.args.get("alias") or table_alias(label)
        table.args.update(this=self.name_for(rows), db=None, alias=alias)

    def parsed(self, statement: Parsed, results: Mapping[Input, Answer]) -> Parsed:
        """Return it as a statement with the parameters of the whole, which a plan can bind again."""
        given = {each: results[each] for each in self.inputs}
        return parsed_from(Bound(statement.text, self, partial(self._built, statement, given)))

    def _built(self, statement: Parsed, given: Mapping[Input, Answer]) -> Parsed:
        tables = []
        for rows, name in self.inputs.items():
            alias = table_alias(name, () if rows.is_keys else rows.part.column_names)
            tables.append(Node("cte", this=Node(GIVEN_ROWS, self.tree.start, given[rows]), alias=alias))
        clause = self.tree.args.get("with_")
        if tables:
            own, is_recursive = (clause.expressions, clause.args.get("recursive")) if clause else ((), False)
            clause = Node("with", expressions=[*tables, *own], recursive=is_recursive)
        return copy.replace(statement, tree=self.tree.copy(with_=clause), _owner=None)


def parts_of(statement: Parsed) -> list[Part]:
    """Return the parts of a statement, each after those that it reads. The main statement is the last."""
    clause, named = statement.tree.args["with_"], dict[str, Part]()
    for cte in clause.expressions:
        is_recursive = clause.args["recursive"] and any(free_tables(cte.this, {cte.alias}))
        tree = _selecting_all(cte) if is_recursive else cte.this
        column_names = [each.name for each in cte.args["alias"].columns]
        named[cte.alias] = _reading(Part(f'WITH query "{cte.alias}"', tree.copy(), column_names), named)
    return [*named.values(), _reading(Part("the main statement", statement.tree.this.copy()), named)]


def _selecting_all(cte: Node) -> Node:
    """Return a query of all rows of a recursive WITH query."""
    source = Node("from", this=Node("table", this=identifier(cte.alias)))
    clause = Node("with", expressions=[cte], recursive=True)
    return Node("select", cte.this.start, expressions=[Node("star")], from_=source, with_=clause)


def _reading(part: Part, named: Mapping[str, Part]) -> Part:
    for table in free_tables(part.tree, set(named)):
        part.redirect(table, Input(named[table.name]), table.name)
    return part


def free_tables(tree: Node, names: set[str]) -> list[Node]:
    """Return where a tree reads one of `names` without a schema, unless its own WITH query has that name."""
    target = tree.this if tree.key in WRITES else None
    return [table for table, _ in references(tree, names) if table is not target]


def no_rows(columns: Sequence[ColumnDef]) -> Answer:
    """Return an empty result, which stands in for that of a part that has not run."""
    return Answer.of(Position(0), tuple(x.name for x in columns), [null_column(x, 0) for x in columns])


def bind_parts(statement: Parsed, catalog: Catalog) -> list[Query | Write]:
    """Return the logical plans of all parts. Views count as tables, and the types of inputs are arbitrary."""
    plans, results = list[Query | Write](), dict[Input, Answer]()
    for part in parts_of(statement):
        parsed = part.parsed(statement, results)
        if part.is_write:
            plans.append(write := bind_write(parsed, catalog, expands_views=False))
            names = [each.name for each in write.columns()]
        else:
            plans.append(query := bind(parsed, catalog, expands_views=False))
            names = query.names
        results[Input(part)] = no_rows([ColumnDef(each, DataType.STRING) for each in names])
    return plans
