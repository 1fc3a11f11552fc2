"""The names that a part of a statement can refer to, and bound queries.

Invariant: a bound query qualifies each column by the label of its item, and no item has the label of one in
an enclosing query. No output or inner item can therefore capture a column, in the tree or in a stored view.
"""

from collections.abc import Callable, Sequence
from functools import lru_cache
from typing import TYPE_CHECKING

from msgspec import Struct, field
from msgspec.structs import replace

from crescando.catalog.names import SCHEMA
from crescando.common.lazy import lazy_import
from crescando.errors import PostgresError, UnknownName
from crescando.schema import TableSchema
from crescando.sql.dialects import SYSTEM_SCHEMAS
from crescando.sql.postgres import meanings, row_addresses
from crescando.sql.postgres.any_case import respelled
from crescando.sql.postgres.fields import table_oid
from crescando.sql.postgres.literals import unsupported
from crescando.sql.postgres.resolver import Resolver
from crescando.sql.postgres.types import RECORD, UNKNOWN, Type, type_of
from crescando.sql.postgres.values import NULL, Value, is_unbuilt_array, range_checked, resolved, scalar
from crescando.sql.search_path import Name
from crescando.sql.tree import Node, column, identifier, literal, start_of, table_alias

if TYPE_CHECKING:
    from crescando.sql.printer import printed
else:
    lazy_import(globals(), "crescando.sql.printer", "printed")

FIELD = "\0"
"""Separates the name of an output that is a row from that of one of its fields."""

PRESENT = "row is present"
"""The column that `presence` adds to an item."""

_DERIVED = "derived query"
"""The label of the subquery in `selected_from`."""

_TABLES_MAX = 256
"""Tables whose columns are cached, so that the cost of binding does not depend on their width."""

Stars = Sequence[tuple[int, Node, list[Value]]]
"""The index, the node and the columns of each ``*`` in a select list."""


class Scope(Struct, eq=False):
    """The columns that one query level can name."""

    parent: Scope | None = None
    tables: dict[str, list[Value]] = field(default_factory=dict)
    labels: dict[str, str] = field(default_factory=dict)
    """The name of each item in the bound tree, by its alias."""
    relations: dict[tuple[str, str], str] = field(default_factory=dict)
    """The key in `tables` of each table that has no alias, by its schema and local name."""
    columns: list[Value] = field(default_factory=list)
    """What ``*`` selects."""
    queries: dict[str, list[Value]] = field(default_factory=dict)
    """The output columns of each WITH query."""
    declared: Sequence[str] = ()
    """The names of WITH RECURSIVE, which hide tables even before their queries are bound."""
    joined_sets: list[tuple[Node, Value]] = field(default_factory=list)
    """The calls of set-returning functions that were moved into FROM, with their values."""
    primary_keys: dict[str, list[str]] = field(default_factory=dict)
    """The key columns of each table that has some, by its label."""
    source_keyed: set[str] = field(default_factory=set)
    """The labels of those among them whose key is only their source's, so that the store does not use it."""
    keys: Sequence[Node] = ()
    """The expressions of GROUP BY, as they are written."""
    optional: set[str] = field(default_factory=set)
    """The aliases of the items that an outer join can leave without a row."""
    marked: dict[str, list[Value]] = field(default_factory=dict)
    """The columns of the optional items that need the column `PRESENT`, by label."""
    absences: dict[str, Callable[[int], Node]] = field(default_factory=dict)
    """For ``old`` and ``new`` in RETURNING, the condition that there is no such row, given a position."""
    functions: set[str] = field(default_factory=set)
    """The aliases of functions with one column, which stand for its value."""
    catalogs: dict[str, int] = field(default_factory=dict)
    """The OIDs of the system relations by alias, which are the values of their ``tableoid``."""
    has_null_rows: bool = False
    """Whether an outer join or grouping sets can put NULL into any column."""
    is_query: bool = False
    """Whether it belongs to a query. A write or a stored expression names its own columns as written."""
    n_references: int = 0
    """How often its columns have been resolved."""
    recursive: str = ""
    """The WITH query whose recursive term is being bound."""
    n_added: int = 0
    """The number of columns that SEARCH and CYCLE have added to that query."""
    is_recursive_term: bool = False
    carried: Sequence[Value] = ()
    """In a recursive term, those columns of the previous row. They can be named, but ``*`` omits them."""
    windows: Sequence[Node] = ()
    """The definitions of WINDOW, as they are written."""
    stored: set[str] = field(default_factory=set)
    """In a query, the aliases of the items that are tables, which have system columns."""
    hidden: dict[str, str] = field(default_factory=dict)
    """The alias that hides the name of each table that has one."""
    has_draws: bool = False
    has_aggregate: bool = False
    has_outer_aggregate: bool = False
    """Whether it contains an aggregate that belongs to an enclosing query."""
    is_select: bool = False
    has_source_set: bool = False
    """Whether an expression calls a function of a source that returns a set."""
    caller: Scope | None = None
    """In the outermost scope of a function's body, the scope of the call."""
    argument_mark: int = 0
    """The `value` of the parentheses around the arguments that its calls have put into subqueries, if any."""

    def levels(self) -> list[Scope]:
        """Return this scope and those that enclose it, innermost first."""
        found = [self]
        while parent := found[-1].parent:
            found.append(parent)
        return found

    def without_names(self) -> Scope:
        """Return levels in which nothing can be named, but that reserve the same labels and WITH queries."""
        return Scope(
            self.parent and self.parent.without_names(),
            labels=self.labels,
            declared=(*self.queries, *self.declared),
            is_query=self.is_query,
        )

    def add(self, alias: str, columns: Sequence[Value]) -> list[Value]:
        """Add a table, and return its columns."""
        if alias in self.tables:
            raise PostgresError("42712", f'table name "{alias}" specified more than once')
        label, taken = alias, {each for scope in self.levels() for each in scope.labels.values()}
        while label in taken:
            label = f"{label} {len(taken)}"
        self.labels[alias] = label
        self.tables[alias] = (_qualified_table if type(columns) is tuple else _qualified)(label, columns)
        self.columns += self.tables[alias]
        return self.tables[alias]

    def label(self, table: TableSchema) -> str:
        """Choose the alias of a table that has none. Tables of two schemas can have the same name."""
        schema, name = key = table.namespace.schema, table.local_name
        is_shared = any(
            name in x.tables and name in x.relations.values() and x.relations.get(key) != name
            for x in self.levels()
        )
        return self.relations.setdefault(key, f"{schema}.{name}" if is_shared else name)

    def qualifier(self, node: Node) -> str:
        """Return the alias that the qualifiers of a column mean."""
        if not (name := node.table):
            return name
        if node.db:
            names, position = Resolver({}), position_of(node)
            names.check_database(Name(name, node.db, node.text("catalog"), position))
            schema = names.path.namespace(node.db).schema
            for scope in self.levels():
                own = [local for each, local in scope.relations if each == schema]
                if alias := scope.relations.get((schema, name if name in own else respelled(name, own))):
                    if alias in scope.tables and self.owner(alias, position) is not scope:
                        raise unsupported(
                            f'a reference to a table that the alias "{alias}" hides', "Rename that."
                        )
                    return alias
            if node.db not in (SCHEMA, *SYSTEM_SCHEMAS):
                raise PostgresError("42P01", f'invalid reference to table "{name}"', position=position)
        return self._alias(name, node.args["table"].start + 1)

    def _alias(self, name: str, position: int) -> str:
        for scope in self.levels():
            found = [alias for (_, local), alias in scope.relations.items() if local == name]
            if len(found) > 1:
                raise PostgresError("42P09", f'table reference "{name}" is ambiguous', position=position)
            if found or name in scope.tables:
                return found[0] if found else name
        for scope in self.levels():
            if stored := respelled(name, [*scope.tables, *(local for _, local in scope.relations)], position):
                return self._alias(stored, position)
        return name

    def owner(self, alias: str, position: int) -> Scope:
        """Return the innermost level that has a table."""
        for scope in self.levels():
            if alias in scope.tables:
                return scope
        for scope in self.levels():
            if meant := scope.hidden.get(alias):
                message = f'invalid reference to FROM-clause entry for table "{alias}"'
                hint = f'Perhaps you meant to reference the table alias "{meant}".'
                raise PostgresError("42P01", message, hint=hint, position=position)
        raise PostgresError("42P01", f'missing FROM-clause entry for table "{alias}"', position=position)

    def column(self, alias: str, name: str, position: int) -> Value:
        """Resolve a column; `alias` is empty if the reference is unqualified."""
        for scope in [self.owner(alias, position)] if alias else self.levels():
            found = [x for x in (scope.tables[alias] if alias else scope.columns) if x.name == name]
            if not found and name == "tableoid":
                found = [scope._table_oid(each) for each in scope.catalogs if alias in ("", each)]
            if len(found) > 1:
                raise PostgresError("42702", f'column reference "{name}" is ambiguous', position=position)
            if found:
                scope.n_references += 1
                if (value := found[0]).node.key != "column":
                    return value
                is_short = not alias and scope is self and not self.is_query
                node = Node("column", position - 1, this=value.node.this)
                node.args["table"] = None if is_short else value.node.args["table"]
                return _column(node, value)
        if not alias and any(name in scope.tables for scope in self.levels()):
            return self.row(self._alias(name, position), position)
        if stored := self.respelled_column(alias, name, position):
            return self.column(alias, stored, position)
        if name == row_addresses.NAME and any(x.stored_aliases(alias) for x in self.levels()):
            raise row_addresses.refusal(position)
        shown = f"{alias}.{name}" if alias else f'"{name}"'
        message = f"column {shown.replace(FIELD, '.')} does not exist"
        raise PostgresError("42703", message, position=position, unknown=self._unknown(alias, name, position))

    def _unknown(self, alias: str, name: str, position: int) -> UnknownName:
        """Describe a reference that matches no column, with the columns that it could have named."""
        if alias:
            return UnknownName(alias, name, tuple(x.name for x in self.owner(alias, position).tables[alias]))
        columns = tuple(each.name for scope in self.levels() for each in scope.columns)
        return UnknownName(", ".join(self.tables), name, columns)

    def respelled_column(self, alias: str, name: str, position: int) -> str:
        """Return the name of the nearest column that differs from a reference only in case, if any."""
        for scope in [self.owner(alias, position)] if alias else self.levels():
            columns = scope.tables[alias] if alias else scope.columns
            if stored := respelled(name, (each.name for each in columns), position):
                return stored
        return ""

    def stored_aliases(self, qualifier: str) -> list[str]:
        """Return the tables of this level to which a system column with an optional qualifier can belong."""
        aliases = self.stored if self.is_query else self.tables
        return [each for each in aliases if qualifier in ("", each)]

    def _table_oid(self, alias: str) -> Value:
        # The first column of a catalog is NULL only where an outer join has found no match.
        is_present = Node("not", this=Node("is", this=self.tables[alias][0].node, expression=NULL.node))
        branch = Node("if", this=is_present, true=literal(self.catalogs[alias]))
        return Value(Node("case", ifs=[branch]), Type("oid"), "tableoid")

    def row(self, alias: str, position: int) -> Value:
        """Return all columns of a table as one value."""
        owner = self.owner(alias, position)
        owner.n_references += 1
        if alias in owner.functions:
            return replace(owner.tables[alias][0], name=alias)
        columns, absence = owner.tables[alias], literal(False)
        if alias in owner.absences:
            absence = owner.absences[alias](position)
        elif alias in owner.optional:
            absence = Node("is", this=owner._witness(alias), expression=NULL.node)
        return replace(Value.of(RECORD, alias, columns), absence=absence)

    def _witness(self, alias: str) -> Node:
        """Return a column that is NULL only where an outer join has found no row of an item."""
        label, columns = self.labels[alias], self.tables[alias]
        for each in columns:
            if each.is_required or each.name in self.primary_keys.get(label, ()):
                return each.node
        self.marked[label] = columns
        return column(label, PRESENT)

    def with_query(self, name: str) -> list[Value] | None:
        """Return the columns of a WITH query, if one has this name."""
        for scope in self.levels():
            if name in scope.queries:
                self.is_recursive_term |= scope.recursive == name
                return scope.queries[name]
        return None


class BoundQuery(Struct):
    """A bound query. `build` returns its tree for the outputs."""

    outputs: list[Value]
    build: Callable[[Sequence[Value]], Node]
    keys: set[int] = set()  # A Struct copies an empty default.
    """The indexes of the outputs whose values decide which rows it returns, or their order."""
    scope: Scope | None = None
    """The scope of a SELECT."""
    is_distinct: bool = False
    is_grouped: bool = False

    def converted(self, convert: Callable[[int, Value], Value]) -> tuple[Node, list[Value]]:
        """Return the tree and the outputs after a conversion, which follows sorting and DISTINCT."""
        old = [scalar(x) if is_unbuilt_array(x) and n in self.keys else x for n, x in enumerate(self.outputs)]
        new = [_as_output(convert(n, x), x) for n, x in enumerate(old)]
        late = {n for n in self.keys if not old[n].node.equals(new[n].node) and old[n].type != UNKNOWN}
        if not late:
            return self.build(new), new
        inner = [old[n] if n in late else x for n, x in enumerate(new)]
        columns = numbered(inner)
        new = [_as_output(convert(n, x), x) if n in late else x for n, x in enumerate(columns)]
        return selected_from(self.build(inner), columns, new), new

    def finished(self) -> tuple[Node, list[Value]]:
        """Return the tree and the outputs, in which what has no type yet is a string."""
        return self.converted(lambda _, value: scalar(value))


def _as_output(new: Value, old: Value) -> Value:
    """Return a converted output with its name, and with its meaning if it is still a string."""
    meaning = meanings.typed(old.meaning) if old.type == UNKNOWN else old.meaning
    return replace(
        new,
        name=old.name,
        domain=old.domain,
        meaning=meaning if meaning and meanings.has_meaning(new.type) else None,
    )


def numbered(outputs: Sequence[Value]) -> list[Value]:
    """Return references to the outputs of a query by their positions."""
    return [x.reference(x.name, column(_DERIVED, f"column{n}")) for n, x in enumerate(outputs, 1)]


def selected_from(query: Node, columns: Sequence[Value], outputs: Sequence[Value]) -> Node:
    """Return a query that computes `outputs` from the `numbered` columns of another."""
    source = Node("subquery", this=query, alias=table_alias(_DERIVED, [each.node.name for each in columns]))
    return Node("select", expressions=select_list(outputs), from_=Node("from", this=source), joins=[])


def is_column(value: Value) -> bool:
    """Return whether a value is a reference to the column of its name."""
    return value.node.key == "column" and value.node.name == value.name


def are_unchanged(values: Sequence[Value], before: Sequence[Value]) -> bool:
    """Return whether no conversion has changed the expressions."""
    return all(x.node is y.node for x, y in zip(values, before, strict=True))


def select_list(outputs: Sequence[Value], stars: Stars = ()) -> list[Node]:
    """Return a select list, with ``*`` where its columns were not converted."""
    items = [
        x.node if is_column(x) else Node("alias", this=x.node, alias=identifier(x.name))
        for x in map(range_checked, outputs)
    ]
    for start, star, columns in reversed(stars):
        end = start + len(columns)
        if are_unchanged(outputs[start:end], columns) and all(map(is_column, columns)):
            items[start:end] = [star]
    return items


def _qualified(alias: str, columns: Sequence[Value]) -> list[Value]:
    table = identifier(alias)
    return [_column(Node("column", this=identifier(each.name), table=table), each) for each in columns]


def _column(node: Node, of: Value) -> Value:
    return Value(
        node,
        of.type,
        of.name,
        is_required=of.is_required,
        origin=of.origin,
        meaning=of.meaning,
        domain=of.domain,
        normal=node if of.normal is of.node else None,
        frame_type=of.frame_type,
    )


_qualified_table = lru_cache(maxsize=_TABLES_MAX)(_qualified)


@lru_cache(maxsize=_TABLES_MAX)
def columns_of(schema: TableSchema, collation: str = "", is_source_view: bool = False) -> tuple[Value, ...]:
    """Return the columns of a table or view, for `Scope.add`. `collation` is the default of its source.

    `is_source_view` is set in the definition of a view that a follower takes from its source.
    """
    is_table, oid = not schema.view, table_oid(schema)
    return tuple(
        Value(
            NULL.node,
            type_of(x),
            name=x.name,
            is_required=is_table and not x.nullable,
            origin=(oid, n),
            meaning=meanings.of_column(x, collation, is_source_view=is_source_view)
            if meanings.has_meaning(type_of(x))
            else None,
        )
        for n, x in enumerate(schema.columns, 1)
    )


def position_of(node: Node) -> int:
    """Return the position of a node for an error."""
    return start_of(node) + 1


def stored_sql(node: Node) -> str:
    """Return a bound expression or query as the catalog stores it."""
    return printed(resolved(node))
