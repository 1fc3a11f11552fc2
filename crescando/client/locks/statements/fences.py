"""Build the fence that protects what a large write depends on, and the guards with which others pass it."""

from collections.abc import Iterable, Sequence

from crescando.client.data.column_rows import ColumnRows
from crescando.client.execution.batches import rows_of
from crescando.client.execution.generated import nulls
from crescando.client.execution.local_rows import hashable
from crescando.client.transactions.atomic.guarded import Guard
from crescando.client.transactions.atomic.infallible import conjuncts, is_total
from crescando.client.transactions.buffer.layout import (
    Predicate,
    TableLayout,
    Values,
    condition,
    conjunction,
    shifted,
)
from crescando.compute.statement.shape import (
    Apply,
    ColumnRef,
    Kind,
    Shape,
    Term,
    decode_parameters,
    encode_parameters,
)
from crescando.engine.validate import columns_of, parameters_in, terms_of
from crescando.roles.protocol.commits import crosses
from crescando.roles.protocol.requests import Request
from crescando.schema import Fence, TableSchema

PREDICATE_BYTES_MAX = 1 << 12
"""A fence is part of the catalog, so it omits a conjunct with larger constants."""

UNION_BYTES_MAX = 4 * PREDICATE_BYTES_MAX
"""A fence whose predicates would be larger together covers all rows."""

NOTHING = Fence((), admits_inserts=True, is_lasting=True)


def everything(table: TableSchema) -> Fence:
    """Return the fence for which all writes to a table wait."""
    return Fence(tuple(each.id for each in table.columns), is_lasting=True)


def fence_for(statement: Request, *, admits_inserts: bool) -> Fence:
    """Return the fence under which a read keeps its result, or an update or delete its effect."""
    shape = statement.shape
    columns = {each.column for each in shape.assignments}.union(*map(columns_of, terms_of(shape)))
    return Fence(tuple(sorted(columns)), admits_inserts, fenced_rows(statement), is_lasting=True)


def united(fences: Iterable[Fence]) -> Fence:
    """Return a transaction's fence that protects the columns of all these in the rows of all."""
    if not (parts := [each for each in fences if not each.is_empty]):
        return NOTHING
    columns = tuple(sorted({column for each in parts for column in each.columns}))
    rows = _united_rows(list(dict.fromkeys(each.rows for each in parts)))
    return Fence(columns, all(each.admits_inserts for each in parts), rows, is_lasting=True)


def _united_rows(parts: Sequence[tuple[bytes, bytes] | None]) -> tuple[bytes, bytes] | None:
    if len(parts) == 1:
        return parts[0]
    if None in parts or sum(len(each) for part in parts for each in part or ()) > UNION_BYTES_MAX:
        return None
    terms, values = list[Term](), list[object]()
    for where, parameters in map(predicate_of, parts):
        assert where is not None
        term = shifted(where, len(values))
        terms += term.args if isinstance(term, Apply) and term.op == "or" else [term]
        values += parameters
    shape = Shape(Kind.READ, 0, 0, condition("or", *terms))
    return shape.encode(), encode_parameters(shape, tuple(values))


def predicate_of(rows: tuple[bytes, bytes] | None) -> Predicate:
    """Decode `Fence.rows`."""
    if rows is None:
        return None, ()
    shape = Shape.decode(rows[0])
    return shape.where, decode_parameters(shape, rows[1])


def fenced_rows(statement: Request) -> tuple[bytes, bytes] | None:
    """Return the `Fence.rows` that include those of a statement's predicate, or None for all."""
    if not (kept := [x for x in conjuncts(statement.shape.where) if fits_fence(x, statement.parameters)]):
        return None
    values = {each.index: statement.parameters[each.index] for each in parameters_in(tuple(kept))}
    parameters = tuple(map(values.get, range(max(values, default=-1) + 1)))
    shape = Shape(Kind.READ, statement.shape.table, 0, conjunction(kept))
    return shape.encode(), encode_parameters(Shape(Kind.READ, shape.table, 0), parameters)


def fits_fence(condition: Term, parameters: Sequence[object]) -> bool:
    """Return whether `Fence.rows` can include a condition."""
    used = {each.index: parameters[each.index] for each in parameters_in((condition,))}
    encoded = encode_parameters(Shape(Kind.READ, 0, 0), tuple(used.values()))
    return is_total(condition) and len(encoded) <= PREDICATE_BYTES_MAX


def fence_guards(
    layout: TableLayout, fence: Fence, writes: Sequence[Request], seed: int
) -> list[Guard] | None:
    """Return guards under which some writes to a table avoid its fenced rows, or None if they must wait."""
    if not any(crosses(each.shape, fence) for each in writes):
        return []
    (where, parameters), guards = predicate_of(fence.rows), []
    reassigned = {each.column for write in writes[1:] for each in write.shape.assignments}
    if where is not None and not fence.admits_inserts and not reassigned.isdisjoint(columns_of(where)):
        # A guard cannot see the effect of an earlier write.
        where = _ignoring(where, reassigned.union(each.column for each in writes[0].shape.assignments))
    if where is None:
        return None
    for write in writes:
        stored: Request | None = write
        assigned = {each.column: each.term for each in write.shape.assignments}
        if write.shape.columns:
            if not fence.admits_inserts and _may_supply(layout, write, where, parameters):
                return None
            stored = written_keys(layout, write, seed) if write.shape.kind is Kind.UPSERT else None
        if stored is not None and (crosses(write.shape, fence) or not fence.admits_inserts):
            before = shifted(where, len(stored.parameters))
            # A row that begins to match is like an inserted one.
            fenced = (
                before if fence.admits_inserts else condition("or", before, _on_new_row(before, assigned))
            )
            tests = [*conjuncts(stored.shape.where), fenced]
            guards.append(Guard(layout, conjunction(tests), (*stored.parameters, *parameters), stored.ranges))
    return guards


def _ignoring(where: Term, columns: set[int]) -> Term | None:
    """Return a weaker predicate that does not use some columns; None if that is true of all rows."""
    if isinstance(where, Apply) and where.op in ("and", "or"):
        kept = [each for each in (_ignoring(arg, columns) for arg in where.args) if each is not None]
        if where.op == "and":
            return conjunction(kept)
        return condition("or", *kept) if len(kept) == len(where.args) else None
    return where if columns.isdisjoint(columns_of(where)) else None


def _may_supply(layout: TableLayout, write: Request, where: Term, parameters: Values) -> bool:
    """Return whether a row of an insert or upsert may match a predicate."""
    given = dict(zip(write.shape.columns, write.parameters, strict=False))
    omitted = [each for each in layout.schema.columns if each.id in columns_of(where) - given.keys()]
    if omitted and write.shape.kind is Kind.UPSERT:
        return True
    columns = given | {each.id: nulls(each, rows_of(write)) for each in omitted}
    truth = ColumnRows(columns, rows_of(write)).evaluated(where, parameters)
    return bool((truth.data & truth.known()).any())


def written_keys(layout: TableLayout, insert: Request, seed: int) -> Request | None:
    """Return the read of the stored rows that have the keys of an insert or upsert, if it has any."""
    given = dict(zip(insert.shape.columns, insert.parameters, strict=False))
    columns = [given[layout.ids[index]].to_list() for index in layout.key_indices]
    keys = dict.fromkeys(hashable(key) for key in zip(*columns, strict=True) if None not in key)
    return layout.read(*layout.key_predicate(keys, seed)) if keys else None


def _on_new_row(term: Term, assigned: dict[int, Term]) -> Term:
    if isinstance(term, Apply):
        return Apply(term.op, tuple(_on_new_row(each, assigned) for each in term.args), term.type)
    new = assigned.get(term.column, term) if isinstance(term, ColumnRef) else term
    return new if new.type is term.type else Apply("cast", (new,), term.type)
