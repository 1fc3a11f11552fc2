"""Restrict what a read with LIMIT depends on to the rows up to its last one.

Such a read orders rows by its sort keys and then by all outputs. If no other row ties with the last one, the
result is unchanged as long as the rows up to that one are. These are the rows returned, so the client can
compute their digest. A table's primary key is appended to the outputs to rule out ties. Without a key, one
more row is read to detect them.
"""

from collections.abc import Sequence

from msgspec.structs import replace

from crescando.client.execution.local_rows import hashable
from crescando.client.execution.merge import rows_answer
from crescando.client.transactions.buffer.layout import Values, condition, conjunction
from crescando.compute.statement.shape import ColumnRef, Parameter, Projection, Shape, Term
from crescando.expressions.parameters import literal_type
from crescando.roles.protocol.requests import MultiPartRead, ReadOutcome, Request, ResultPage
from crescando.schema import TableSchema

KEYS_MAX = 40
"""The most columns that a bound compares; each nests its predicate two levels deeper."""

_LIMIT_MAX = (1 << 63) - 1


class LimitedShape:
    """The shapes that execute and validate the reads of one shape with a limit.

    `keys` are the (output index, is_descending) pairs that decide the order of two rows.
    """

    def __init__(self, shape: Shape, schema: TableSchema) -> None:
        self.shape, self._is_keyed = shape, bool(schema.declared_key)
        terms = [each.term for each in shape.projections]
        primary = [ColumnRef(x.id, x.type) for x in map(schema.column, schema.declared_key)]
        hidden = [each for each in primary if each not in terms]
        added = (Projection(f"\0{index}", each) for index, each in enumerate(hidden))
        self._widened = replace(shape, projections=(*shape.projections, *added), names=-1)
        self._terms = terms + hidden
        self._not_null = {ColumnRef(x.id, x.type) for x in schema.columns if not x.nullable}
        ranked = [(each.output, each.is_descending) for each in shape.order]
        self.keys: list[tuple[int, bool]] = []
        compared: set[Term] = set()
        for index, is_descending in [*ranked, *((index, False) for index in range(len(self._terms)))]:
            if primary and compared.issuperset(primary):
                break
            if self._terms[index] not in compared:
                compared.add(self._terms[index])
                self.keys.append((index, is_descending))
        self._bounded: dict[tuple[int, tuple[bool, ...]], Shape] = {}

    def widened(self, request: Request) -> Request:
        """Return the read to submit."""
        assert self.shape.limit is not None
        parameters, at = list(request.parameters), self.shape.limit.index
        if not self._is_keyed:
            parameters[at] = min(parameters[at] + 1, _LIMIT_MAX)
        return replace(request, shape=self._widened, parameters=tuple(parameters))

    def resolve(
        self, request: Request, outcome: ReadOutcome
    ) -> tuple[ReadOutcome, Request, ReadOutcome] | None:
        """Return the read's result, a read without a limit on which it depends, and that read's result.

        `outcome` is the result of `widened`. Return None if the last row is tied with the next one.
        """
        assert self.shape.limit is not None
        limit = request.parameters[self.shape.limit.index]
        names = tuple(each.name for each in self._widened.projections)
        columns = rows_answer(None, self.keys, 0, min(limit + 1, _LIMIT_MAX))(outcome)._columns
        last: Values = ()
        if len(columns[0]) >= limit:
            edge = [columns[index].slice(limit - 1, limit + 1).to_list() for index, _ in self.keys]
            last, *following = zip(*edge, strict=True)
            if following and hashable(last) == hashable(following[0]):
                return None
            columns = tuple(each.slice(0, limit) for each in columns)
        shape = self._bounded_shape(len(request.parameters), tuple(each is None for each in last))
        parameters = (*request.parameters, *(each for each in last if each is not None))

        def result(n_columns: int) -> ReadOutcome:
            page = ResultPage.of((), names[:n_columns], tuple(columns[:n_columns]))
            return MultiPartRead(outcome.position, (page,))

        bounded = replace(request, shape=shape, parameters=parameters)
        return result(len(self.shape.projections)), bounded, result(len(names))

    def _bounded_shape(self, n_parameters: int, is_null: tuple[bool, ...]) -> Shape:
        """Return the shape of the rows up to one whose keys are NULL as given; without keys, of all rows."""
        shape = self._bounded.get((n_parameters, is_null))
        if shape is None:
            terms = (self.shape.where, self._up_to(n_parameters, is_null) if is_null else None)
            where = conjunction(each for each in terms if each is not None)
            shape = replace(self._widened, where=where, order=(), limit=None)
            self._bounded[n_parameters, is_null] = shape
        return shape

    def _up_to(self, n_parameters: int, is_null: Sequence[bool]) -> Term:
        """Return ``k1 < v1 OR (k1 = v1 AND ...)``, where NULL is less than any value."""
        rest: Term | None = None
        number = n_parameters + is_null.count(False)
        for (index, is_descending), is_absent in reversed(list(zip(self.keys, is_null, strict=True))):
            term = self._terms[index]
            if is_absent:
                equal = condition("is_null", term)
                before = [condition("not", equal)] if is_descending else []
            else:
                number -= 1
                value = Parameter(number, literal_type(term.type))
                equal = condition("=", term, value)
                op = (">" if is_descending else "<") + ("=" if rest is None else "")
                before = [condition(op, term, value)]
                if not is_descending and term not in self._not_null:
                    before.append(condition("is_null", term))
            if rest is not None:
                before.append(condition("and", equal, rest))
            elif is_absent:
                before.append(equal)
            rest = condition("or", *before) if len(before) > 1 else before[0]
        assert rest is not None
        return rest
