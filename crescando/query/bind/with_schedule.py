"""Orders the parts of a statement with writes in WITH, and hides their changes from each other.

The parts run in turn in one transaction, where each would see the changes of the earlier ones. In::

    WITH new AS (INSERT INTO tags VALUES ($1) ON CONFLICT DO NOTHING RETURNING id)
    SELECT id FROM new UNION ALL SELECT id FROM tags WHERE name = $1

the main statement must follow ``new``, but must not see its row. Its read of ``tags``, with the filter on
``name``, therefore becomes a further part, an *early read*, which precedes all writes.

The target of an UPDATE or DELETE cannot be replaced in this way. It skips the keys that earlier parts have
written instead; all its other rows are as they were.
"""

from collections.abc import Iterator, Sequence

from crescando.client.execution.dispatcher import Catalog
from crescando.errors import StatementError
from crescando.query.bind.binder import bind
from crescando.query.bind.translate import label_of, named_table
from crescando.query.bind.with_parts import Input, Part, free_tables
from crescando.query.logical.determinism import is_deterministic
from crescando.schema import TableSchema, sources_of
from crescando.sql.tree import QUERIES, Node, Parsed, RowLock, column, connected
from crescando.sql.view_locks import has_locking_view

_SEPARATE = "use separate statements in one transaction"


class Schedule:
    """The `parts` of a statement in the order of execution, and the `targets` of its writes."""

    def __init__(self, parsed: Parsed, catalog: Catalog, parts: Sequence[Part]) -> None:
        self._parsed, self._catalog = parsed, catalog
        self.targets = {each: self._schema(each.tree.this) for each in parts if each.is_write}
        self._reached = {each: self._reached_by(each) for each in self.targets}
        self._early_reads: list[Part] = []
        self.parts = self._ordered(parts)
        written: list[Part] = []
        for part in self.parts:
            self._read_early(part, written)
            if part.is_write:
                for earlier in written:
                    self._separate(earlier, part)
                written.append(part)
        first_write = self.parts.index(written[0])
        self.parts[first_write:first_write] = self._early_reads

    def _schema(self, table: Node) -> TableSchema:
        return named_table(self._parsed, table, self._catalog)

    def _reached_by(self, write: Part) -> set[str]:
        """Return the tables that a write's referential actions can change or, with RESTRICT, examine."""
        tree, table = write.tree, self.targets[write]
        is_replacing = tree.text("alternative") == "replace"
        may_delete = is_replacing or any(each.key == "delete" for each in tree.walk())
        assigned = {x.name for each in tree.walk() if each.key == "assignment" for x in each.columns}
        if assigned or is_replacing:
            assigned.update(each.name for each in table.columns if each.generated or is_replacing)
        pending = [
            each.table
            for each in table.referenced_by
            if (may_delete and each.key.on_delete != "no action")
            or (each.key.on_update != "no action" and assigned.intersection(each.key.references))
        ]
        reached = set[str]()
        for name in pending:
            if name not in reached and name in self._catalog:
                reached.add(name)
                incoming = self._catalog[name].referenced_by
                pending += (x.table for x in incoming if {x.key.on_delete, x.key.on_update} != {"no action"})
        return reached

    def _ordered(self, parts: Sequence[Part]) -> list[Part]:
        """Run queries as early as possible, and writes in PostgreSQL's order unless an action forbids it."""
        # PostgreSQL runs the main statement with what it reads, and then the other writes from last to first.
        roots = [each for each in reversed(parts) if each.is_write or each is parts[-1]]
        pending: dict[Part, None] = {}
        for root in roots:
            _add_after_inputs(root, pending)

        def rank(part: Part) -> int:
            if not part.is_write:
                return 0
            later = (self.targets[each].name for each in pending if each.is_write and each is not part)
            return 1 if self._reached[part].isdisjoint(later) else 2

        ordered = []
        while pending:
            ready = (each for each in pending if not any(x.part in pending for x in each.inputs))
            ordered.append(chosen := min(ready, key=rank))
            del pending[chosen]
        return ordered

    def _read_early(self, part: Part, written: Sequence[Part]) -> None:
        """Replace a part's reads of the tables that earlier parts may have changed."""
        changed = {name for each in written for name in (self.targets[each].name, *self._reached[each])}
        reads = []
        for table in _stored_tables(part) if changed else ():
            schema = self._schema(table)
            if changed.isdisjoint([schema.name, *sources_of(self._catalog, [schema])]):
                continue
            is_locked = any(isinstance(each.value, RowLock) for each in _ancestors(table))
            if is_locked or (schema.view and has_locking_view(self._catalog, [schema])):
                problem = f"locking rows of {schema.name!r} after a write to it in WITH is not supported"
                raise self._parsed.unsupported(table, f"{problem}; lock them in an earlier WITH query")
            reads.append((table, schema, self._early_query(part, table, schema)))
        for table, schema, query in reads:
            # A translation repeats some operands, whose copies must stay equal.
            read = next((each for each in self._early_reads if each.tree.equals(query)), None)
            if read is None:
                self._early_reads.append(read := Part(f'the earlier rows of "{schema.name}"', query))
            _group_by_determined(table, schema, read.tree)
            part.redirect(table, Input(read), label_of(schema))

    def _early_query(self, part: Part, table: Node, schema: TableSchema) -> Node:
        """Return a query of at least those rows and columns that a part needs from one of its tables."""
        source = Node("from", this=table.copy(joins=None))
        query = Node("select", table.this.start, expressions=[Node("star")], from_=source)
        filters = (query.copy(where=Node("where", this=each)) for each in _own_conjuncts(table))
        if tests := [each.args["where"].this for each in filters if self._is_repeatable(each)]:
            query.args["where"] = Node("where", this=connected("and", tests))
        nodes = list(part.tree.walk())
        has_star = any(each.is_star and each.parent.key in ("select", "returning") for each in nodes)
        if not (has_star or (table.alias and table.args["alias"].columns)):
            used = {each.name for each in nodes if each.key == "column"}
            names = [each for each in schema.column_names if each in used] or schema.column_names[:1]
            query.args["expressions"] = [column("", each) for each in names]
        return query.copy()

    def _is_repeatable(self, query: Node) -> bool:
        """Return whether a filtered table needs no other table, and has the same rows each time."""
        if any(each.key in QUERIES for each in query.args["where"].walk()):
            return False
        try:
            return is_deterministic(bind(self._parsed, self._catalog, query, expands_views=False))
        except StatementError:
            return False

    def _separate(self, earlier: Part, later: Part) -> None:
        """Keep a write from changing the rows of an earlier one, or refuse the two."""
        table, tree = self.targets[later], later.tree

        def refusal(what: str, advice: str = _SEPARATE) -> StatementError:
            return self._parsed.unsupported(tree.this, f"{what} is not supported; {advice}")

        if table.name in self._reached[earlier]:  # PostgreSQL would apply the action after both writes.
            raise refusal(f"writing {table.name!r} after a referential action of {earlier.name} on it")
        if table.name != self.targets[earlier].name:
            return
        if tree.key == "merge":
            raise refusal(f"MERGE into {table.name!r}, which {earlier.name} also writes,")
        if earlier.tree.key == "delete":
            return
        if tree.key == "insert":
            conflict = tree.args.get("conflict")
            if (conflict and conflict.expressions) or tree.text("alternative") == "replace":
                raise refusal(f"an upsert into {table.name!r}, which {earlier.name} also writes,")
            return
        if not table.declared_key:
            what = f"{tree.key.upper()} of {table.name!r}, which {earlier.name} also writes,"
            raise refusal(what, f"give the table a primary key, or {_SEPARATE}")
        _skip_written(earlier, later, table)


def _add_after_inputs(part: Part, found: dict[Part, None]) -> None:
    if part not in found:
        for each in part.inputs:
            _add_after_inputs(each.part, found)
        found[part] = None


def _stored_tables(part: Part) -> list[Node]:
    """Return the nodes by which a part reads tables and views."""
    tables = [each for each in part.tree.walk() if each.key == "table" and each.this.key == "identifier"]
    names = {each.name for each in tables}.difference(part.inputs.values())
    qualified = [each for each in tables if each.db and not (part.is_write and each is part.tree.this)]
    return qualified + free_tables(part.tree, names)


def _ancestors(node: Node) -> Iterator[Node]:
    while node := node.parent:
        yield node


def _own_conjuncts(table: Node) -> list[Node]:
    """Return the conjuncts of the WHERE clause that follows a table, unless an outer join can pad it."""
    item = table.parent
    if item.key not in ("from", "join") or item.text("side") or item.parent.key != "select":
        return []
    clauses = item.parent.args
    if any(each.text("side") in ("RIGHT", "FULL") for each in clauses.get("joins") or ()):
        return []
    return clauses["where"].this.conjuncts() if clauses.get("where") else []


def _group_by_determined(table: Node, schema: TableSchema, read: Node) -> None:
    """If a query groups by a table's primary key, add its other columns, since given rows have no key."""
    select = next((each for each in _ancestors(table) if each.key == "select"), None)
    if select is None or not (group := select.args.get("group")) or not schema.declared_key:
        return
    label, outputs = table.alias or label_of(schema), select.expressions
    aliases = [each.name for each in table.args["alias"].columns] if table.alias else []
    names = dict(zip(schema.column_names, [*aliases, *schema.column_names[len(aliases) :]], strict=True))
    by_position = {position: each.unalias() for position, each in enumerate(outputs, 1)}
    keys = (by_position.get(x.value, x) if x.key == "literal" else x for x in group.expressions)
    grouped = {each.name for each in keys if each.key == "column" and each.table in ("", label)}
    if grouped.issuperset(names[each] for each in schema.declared_key):
        selected = names.values() if read.expressions[0].is_star else (x.name for x in read.expressions)
        added = [column(label, each) for each in selected if each not in grouped]
        group.args["expressions"] = [*group.expressions, *added]


def _key_columns(write: Part, table: TableSchema) -> list[Node]:
    return [column(write.tree.this.alias or label_of(table), each) for each in table.declared_key]


def _skip_written(earlier: Part, later: Part, table: TableSchema) -> None:
    """Make one write return its keys, and add ``key NOT IN (those keys)`` to another."""
    if not earlier.n_keys:
        clause = earlier.tree.args.get("returning")
        outputs = [*(clause.expressions if clause else ()), *_key_columns(earlier, table)]
        earlier.tree.args["returning"] = Node("returning", expressions=outputs)
        earlier.n_keys = len(table.declared_key)
    source = Node("from", this=Node("table", this=later.name_for(Input(earlier, is_keys=True))))
    written = Node("subquery", this=Node("select", expressions=[Node("star")], from_=source))
    key = _key_columns(later, table)
    is_written = Node("in", this=Node("tuple", expressions=key) if key[1:] else key[0], query=written)
    tests = [Node("not", this=is_written)]
    if where := later.tree.args.get("where"):
        tests.append(Node("paren", this=where.this))
    later.tree.args["where"] = Node("where", this=connected("and", tests))
