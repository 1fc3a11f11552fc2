"""Reports which relations, column defaults and sequences a query or write uses.

The records are independent of the logical plan, so that a server can check privileges on them. A view counts
as a relation: the relations that it reads are not included.
"""

from collections.abc import Iterator, Mapping
from contextlib import suppress
from enum import Enum, auto
from typing import NamedTuple, TypeGuard

from crescando.catalog.sequences import Sequence
from crescando.compute.statement.shape import Kind
from crescando.errors import StatementError
from crescando.expressions.expression import Literal
from crescando.query.bind.binder import bind
from crescando.query.bind.expansion import opened
from crescando.query.bind.with_parts import WRITING_WITH, bind_parts
from crescando.query.bind.write_statements import bind_write
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.merge_into import MergeInto
from crescando.query.logical.volatility import uses_sequence
from crescando.query.logical.writes import DEFAULT, Change, Insert, Write
from crescando.schema import TableSchema
from crescando.sql.bound import Bound, parsed_from
from crescando.sql.information_schema import is_system_table
from crescando.sql.tree import WRITES, Parsed, RowLock
from crescando.sql.view_locks import locking_queries


class Action(Enum):
    """What a statement does with the rows of a relation."""

    READ = auto()
    INSERT = auto()
    UPDATE = auto()
    DELETE = auto()
    LOCK = auto()


class RelationUse(NamedTuple):
    """An access to a table or view."""

    name: str
    action: Action


class SequenceUse(NamedTuple):
    """A call of ``nextval`` or a related function. `sequence` is None unless it is a literal argument."""

    function: str
    sequence: str | None


class DefaultUse(NamedTuple):
    """The columns to which a write assigns their defaults."""

    table: TableSchema
    columns: set[str]


Use = RelationUse | SequenceUse | DefaultUse

_ACTIONS = {Kind.INSERT: Action.INSERT, Kind.UPDATE: Action.UPDATE, Kind.DELETE: Action.DELETE}


def statement_uses(source: Bound, catalog: Mapping[str, TableSchema]) -> list[Use]:
    """Return the uses of a query or write, or raise `StatementError`. A write's target comes first."""
    return [
        use
        for root in _plans(source, catalog)
        for use in (_write_uses(root) if isinstance(root, Write) else _query_uses(root))
    ]


def definition_uses(parsed: Parsed, catalog: Mapping[str, TableSchema]) -> list[Use]:
    """Return the uses of the query in CREATE VIEW or CREATE TABLE AS, or raise `StatementError`."""
    return list(_query_uses(bind(parsed, catalog, parsed.tree.expression, expands_views=False)))


def locked_by_view(view: TableSchema, catalog: Mapping[str, TableSchema]) -> set[str]:
    """Return the relations in which the definition of a view locks rows."""
    if not locking_queries(view.view):
        return set()
    with opened(view, catalog) as (parsed, visible):
        queries = walk.queries(bind(parsed, visible, expands_views=False))
    return {name for each in queries if each.lock for name in _locked(each, each.lock)}


def _plans(source: Bound, catalog: Mapping[str, TableSchema]) -> list[plan.Query | Write]:
    """Bind a statement. Like the executor, prefer the form that it shares with other literals."""
    if source.lifted:
        with suppress(StatementError):
            return _plans(source.lifted[0], catalog)
    parsed = parsed_from(source)
    if parsed.tree.key == WRITING_WITH:
        return bind_parts(parsed, catalog)
    if parsed.tree.key in WRITES:
        return [bind_write(parsed, catalog, expands_views=False)]
    return [bind(parsed, catalog, expands_views=False)]


def _query_uses(root: plan.Query) -> Iterator[Use]:
    for query in walk.queries(root):
        yield from _own_uses(query)


def _own_uses(query: plan.Query, target: plan.Scan | None = None) -> Iterator[Use]:
    """Yield the uses of one query without its subqueries. The scan of a write's `target` is not a read."""
    for scan in walk.leaves(query.root):
        if _is_stored(scan) and scan is not target:
            yield RelationUse(scan.schema.name, Action.READ)
    if query.lock:
        yield from (RelationUse(name, Action.LOCK) for name in _locked(query, query.lock))
    identities = _identity_sequences(target.schema) if target else []
    for call in filter(uses_sequence, query.operands):
        argument = call.arguments[0] if call.arguments else None
        sequence = str(argument.value) if isinstance(argument, Literal) else None
        # SET column = DEFAULT has become a call, but an identity's sequence counts as part of its table.
        is_identity_default = call.call_site < 0 and call.name == "nextval" and sequence in identities
        if not is_identity_default:
            yield SequenceUse(call.name, sequence)


def _write_uses(write: Write) -> Iterator[Use]:
    table = write.target.schema
    if isinstance(write, MergeInto):  # As in PostgreSQL, DO NOTHING needs the right to read.
        yield from (
            RelationUse(table.name, _ACTIONS[x.kind] if x.kind else Action.READ) for x in write.clauses
        )
    else:
        yield RelationUse(table.name, _ACTIONS[write.kind] if isinstance(write, Change) else Action.INSERT)
    if isinstance(write, Insert) and write.conflict and write.conflict.assignments:
        yield RelationUse(table.name, Action.UPDATE)
    if isinstance(write, Insert) and write.conflict and write.conflict.action == "REPLACE":
        yield from (RelationUse(table.name, each) for each in (Action.UPDATE, Action.DELETE))
    query = _evaluated_by(write)
    if _reads_target(write, query):
        yield RelationUse(table.name, Action.READ)
    yield from _own_uses(query, write.target)
    for each in walk.queries(query)[1:]:
        yield from _own_uses(each)
    yield DefaultUse(table, _defaulted(write))


def _reads_target(write: Write, query: plan.Query) -> bool:
    """Return whether a write depends on the values in its table."""
    if isinstance(write, Insert) and write.conflict and write.conflict.has_target:
        return True
    used = [*query.operands, *(x.target for each in walk.children(query) for x in each.outer)]
    copies = write.target_copies.values() if isinstance(write, MergeInto) else ()
    return not {*write.target.fields, *copies, *write.returning.is_before}.isdisjoint(used)


def _is_stored(leaf: plan.Leaf) -> TypeGuard[plan.Scan]:
    return isinstance(leaf, plan.Scan) and not (leaf.is_served or is_system_table(leaf.schema))


def _identity_sequences(table: TableSchema) -> list[str]:
    return [Sequence(table, each).name for each in table.columns if each.has_sequence and not each.is_serial]


def _locked(query: plan.Query, clause: RowLock | None) -> Iterator[str]:
    """Yield the relations to which a locking clause applies, or else all; also in the subqueries of FROM."""
    for leaf in walk.leaves(query.root):
        if clause and leaf.fields and not clause.of(leaf.fields[0].label or ""):
            continue
        if isinstance(leaf, plan.SetOperation):
            yield from (name for each in leaf.operands for name in _locked(each, None))
        elif isinstance(leaf, plan.SubqueryScan) and not leaf.common:
            yield from _locked(leaf.query, None)
        elif _is_stored(leaf):
            yield leaf.schema.name


def _evaluated_by(write: Write) -> plan.Query:
    """Return a query that has all inputs and expressions of a write."""
    source: plan.Operator = write.input if isinstance(write, Change) else write.target
    if isinstance(write, Insert) and write.query:
        source = plan.SubqueryScan.of(write.query)
    if isinstance(write, MergeInto):
        source = plan.Join(write.target, write.source, "INNER")
    terms = [*write.terms(), *(each.term for each in write.returning.outputs)]
    return selecting(source, terms, write.location)


def _defaulted(write: Write) -> set[str]:
    """Return the columns to which a write assigns their defaults."""
    found, assignments = set[str](), write.assignments if isinstance(write, Change) else ()
    if isinstance(write, Insert):
        given = [each.name for each in write.targets]
        found.update(set(write.target.schema.column_names).difference(given))
        for at in write.computed:
            found.update(name for name, cell in zip(given, write.rows[at], strict=True) if cell is DEFAULT)
        assignments = write.conflict.assignments if write.conflict else ()
    if isinstance(write, MergeInto):
        assignments = [each for clause in write.clauses for each in clause.assignments]
        for clause in (each for each in write.clauses if each.kind is Kind.INSERT):
            given = [each.columns[0].name for each in clause.assignments]
            found.update(set(write.target.schema.column_names).difference(given))
    return found | {each.columns[0].name for each in assignments if each.value is None}
