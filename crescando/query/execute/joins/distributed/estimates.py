"""Estimates the rows and bytes of the parts of a join, from counts and samples of its tables."""

from collections.abc import Iterable, Mapping, Sequence
from dataclasses import dataclass, field
from math import expm1, prod
from typing import Any

import numpy as np

from crescando.client.execution.merge import count_answer, rows_answer
from crescando.client.futures.waiting import Steps
from crescando.compute.columns.dtypes import PHYSICAL
from crescando.compute.columns.sort_keys import KEY_MAX, KEY_MIN
from crescando.compute.statement.ranges import key_ranges, ranges_of_table
from crescando.compute.statement.relations import Grouped, Relation, RelationJoin, Stored, on_table, split_id
from crescando.compute.statement.row_errors import LargeResultError
from crescando.compute.statement.row_keys import identifying_key, with_row_key
from crescando.compute.statement.shape import (
    Aggregate,
    Apply,
    ColumnRef,
    Kind,
    Parameter,
    Projection,
    Shape,
    Term,
    with_options,
)
from crescando.engine import paging
from crescando.engine.join_plan import JoinPlan
from crescando.engine.join_rules import all_of, is_plain_test
from crescando.expressions.binder.sizes import bytes_of
from crescando.query.execute.joins.distributed import trees
from crescando.query.execute.joins.distributed.trees import Schemas
from crescando.query.execute.joins.reader import Reader
from crescando.query.execute.transfer import SMALL_ROWS
from crescando.roles.protocol.requests import ReadOutcome, Request
from crescando.schema import DataType, HashPartition, TableSchema
from crescando.types import KeyRange

COUNT = (Aggregate("count", None, "n"),)

_SAMPLED_ROWS = 1_024

_GUESSED_SHARE, _GUESSED_VALUES, _GUESSED_WIDTH = 0.2, 100, 32.0
"""Without figures: the rows that pass a test, the values of a column, and the bytes of a string."""


@dataclass
class Figures:
    """What has been measured of the tables of a join.

    Attributes
    ----------
    sizes : mapping
        The rows of each table.
    shares : dict
        By relation, the share of its table's rows that pass its filter.
    widths : dict
        By the ids of a table and a string column, the bytes of a value in a result.
    """

    sizes: Mapping[int, int]
    shares: dict[int, float] = field(default_factory=dict)
    widths: dict[tuple[int, int], float] = field(default_factory=dict)

    def resembles(self, other: Figures) -> bool:
        """Return whether other figures of the same join would hardly change its plan."""
        if self.shares.keys() != other.shares.keys():
            return False
        return all(1 / 2 <= share / other.shares[number] <= 2 for number, share in self.shares.items())

    def width(self, schema: TableSchema, columns: Iterable[int]) -> float:
        """Return the bytes of a row with some columns."""
        chosen = [each for each in schema.columns if each.id in columns]
        return sum(self.widths.get((schema.id, x.id)) or _width_of(ColumnRef(x.id, x.type)) for x in chosen)


def measure(
    reader: Reader, plan: JoinPlan, parameters: tuple[Any, ...], figures: Figures, n_partitions: int
) -> Steps[None]:
    """Count the rows that pass the comparisons of each table. Read a sample for other tests and for strings.

    Widths that `figures` has already are kept. A read that fails only leaves its figure unknown.
    """
    counts: dict[Relation, Request] = {}
    samples: dict[Relation, Request] = {}
    for relation in (each for each in plan.relations if isinstance(each.source, Stored)):
        schema, n_rows = plan.schemas[relation.table], figures.sizes[relation.table]
        where = relation.where and on_table(relation.where)
        tests = where.args if isinstance(where, Apply) and where.op == "and" else list(filter(None, [where]))
        is_sampled = n_rows > SMALL_ROWS
        if counted := all_of([each for each in tests if is_plain_test(each) or not is_sampled]):
            shape = Shape(Kind.READ, schema.id, schema.version, counted, aggregates=COUNT)
            ranges = key_ranges(schema, counted, parameters)
            counts[relation] = Request(shape, parameters, ranges, schema=schema)
        strings = [x for x in schema.columns if x.id in plan.stored[schema.id] and x.type.is_textual]
        unknown = [each for each in strings if (schema.id, each.id) not in figures.widths]
        outputs = [Projection(str(each.id), ColumnRef(each.id, each.type)) for each in unknown]
        if sampled := all_of([each for each in tests if not is_plain_test(each)]):
            outputs.append(Projection("", sampled))
        if outputs and is_sampled:
            samples[relation] = _sample_request(schema, n_rows, n_partitions, tuple(outputs), parameters)
    sent = yield from reader.read([*counts.values(), *samples.values()])
    for relation, each in zip(counts, sent, strict=False):
        if each.exception() is None:
            figures.shares[relation.number] = _share(
                count_answer(each.result()), figures.sizes[relation.table]
            )
    for (relation, request), each in zip(samples.items(), sent[len(counts) :], strict=True):
        if each.exception() is None:
            _note_sample(figures, relation, each.result())
        elif isinstance(each.exception(), LargeResultError):
            names = [output.name for output in request.shape.projections if output.name]
            figures.widths |= {(relation.table, int(x)): 4 * paging.PAGE_BYTES / _SAMPLED_ROWS for x in names}


def _sample_request(
    schema: TableSchema,
    n_rows: int,
    n_partitions: int,
    outputs: tuple[Projection, ...],
    parameters: tuple[Any, ...],
) -> Request:
    """Return the read of the rows whose keys have the least hashes; in one partition, if all are alike."""
    keyed, ranges = with_row_key(schema), ranges_of_table(schema)
    if isinstance(schema.partition, HashPartition):
        ranges, n_rows = (KeyRange(0, 0),), n_rows // n_partitions
    key = tuple(ColumnRef(each.id, each.type) for each in map(keyed.column, identifying_key(keyed)))
    seed, bound = (Parameter(len(parameters) + each, DataType.INT64) for each in range(2))
    where = Apply("<=", (Apply("hash_row", (seed, *key), DataType.INT64), bound), DataType.BOOL)
    shape = with_options(Shape(Kind.READ, schema.id, schema.version, where, outputs), is_capped=True)
    last = min(int(KEY_MIN) + (1 << 64) // max(n_rows, 1) * _SAMPLED_ROWS, int(KEY_MAX))
    return Request(shape, (*parameters, 1, last), ranges, schema=schema)


def _share(n_passing: int, n_rows: int) -> float:
    return min((n_passing + 0.5) / (n_rows + 0.5), 1.0)


def _note_sample(figures: Figures, relation: Relation, outcome: ReadOutcome) -> None:
    sample = rows_answer()(outcome)
    for name, column in zip(sample.names, sample._columns, strict=True):
        if not name:
            passes = column.values if column.valid is None else column.values & column.valid
            share = _share(int(np.count_nonzero(passes)), len(sample)) if len(sample) else _GUESSED_SHARE
            figures.shares[relation.number] = figures.shares.get(relation.number, 1.0) * share
        elif len(sample):
            figures.widths[relation.table, int(name)] = bytes_of(column) / len(sample)


def _width_of(term: Term) -> float:
    return _GUESSED_WIDTH if term.type.is_textual else PHYSICAL[term.type].itemsize


class Estimator:
    """Estimates the parts of one tree. It assumes independent filters, and a partner for each key."""

    def __init__(self, root: Relation, schemas: Schemas, figures: Figures) -> None:
        self._schemas, self._figures = schemas, figures
        self._relations, self._classes = {each.number: each for each in root.walk()}, trees.Classes()
        self._definitions: dict[Term, Term] = {}
        self._n_values: dict[tuple[Term, ...], float] = {}
        for relation in self._relations.values():
            self._definitions |= trees.group_keys(relation)
            for join in relation.joins:
                for probe, key in zip(join.probes, join.keys, strict=True):
                    self._classes.unite(probe, key)
        for column, key in self._definitions.items():
            self._classes.unite(column, key)

    def table_rows(self, relation: Relation) -> int:
        """Return the size of a relation's driving table."""
        return max(self._figures.sizes[relation.table], 1)

    def rows(self, relation: Relation) -> float:
        """Return the rows of a relation after its joins."""
        source, share = relation.source, 1.0 if relation.where is None else _GUESSED_SHARE
        if isinstance(source, Grouped):
            n_rows = self.groups(self.rows(source.relation), source.keys) * share
        else:
            n_rows = self.table_rows(relation) * self._figures.shares.get(relation.number, share)
        return n_rows * prod(map(self.factor, relation.joins))

    def factor(self, join: RelationJoin) -> float:
        """Return how many rows a join leaves for each row."""
        if join.kind in ("anti", "not in"):
            return 1.0
        n_keys = self.values(join.keys)
        if not trees.has_unique_key(join.keys, join.relation, self._schemas):
            n_keys = min(n_keys, self.values(join.probes))
        n_partners = self.rows(join.relation) / n_keys
        if join.kind == "inner":
            return n_partners
        return min(n_partners, 1.0) if join.kind == "semi" else max(n_partners, 1.0)

    def groups(self, n_rows: float, keys: Sequence[Term]) -> float:
        """Return the number of groups of some rows, if each key is equally likely."""
        n_values = self.values(keys)
        return -n_values * expm1(-n_rows / n_values) if keys else 1.0

    def _sources(self, terms: Sequence[Term]) -> list[Relation]:
        return [self._relations[each] for each in trees.numbers_in(terms)]

    def values(self, terms: Sequence[Term]) -> float:
        """Return how many combinations some expressions have without any filter."""
        if (key := tuple(terms)) not in self._n_values:
            self._n_values[key] = self._combinations(list(map(self._defined, terms)))
        return self._n_values[key]

    def _combinations(self, terms: Sequence[Term]) -> float:
        n_values = 1.0
        for relation in self._sources(terms):
            own = [each for each in terms if min(trees.numbers_in([each]), default=-1) == relation.number]
            n_values *= min(prod(map(self._values_of, own)), self.table_rows(relation))
        equal = [member for each in terms for member in self._classes.members.get(each, [each])]
        for table in (each for each in self._sources(equal) if isinstance(each.source, Stored)):
            is_as_long = len(self._schemas[table.table].unique_key) == len(terms)
            if is_as_long and trees.has_unique_key(equal, table, self._schemas):  # It is a foreign key.
                n_values = min(n_values, self.table_rows(table))
        return n_values

    def _defined(self, term: Term) -> Term:
        return self._defined(self._definitions[term]) if term in self._definitions else term

    def _values_of(self, term: Term) -> float:
        members = self._classes.members.get(term, [term])
        tables = [each for each in self._sources(members) if isinstance(each.source, Stored)]
        is_key = any(trees.has_unique_key(members, each, self._schemas) for each in tables)
        if is_key or len(tables) > 1:
            return min(map(self.table_rows, tables))
        # An integer or a key of joined groups is more likely a reference than a category.
        is_reference = len(members) > 1 or (isinstance(term, ColumnRef) and term.type.is_integer)
        return max([_GUESSED_VALUES, *(self.table_rows(each) ** 0.75 for each in tables if is_reference)])

    def width(self, terms: Iterable[Term]) -> float:
        """Return the bytes of a row with some expressions."""
        return sum(self._width(self._defined(each)) for each in terms)

    def _width(self, term: Term) -> float:
        if isinstance(term, ColumnRef) and term.type.is_textual:
            number, column = split_id(term.column)
            if isinstance(source := self._relations[number].source, Stored):
                return self._figures.widths.get((source.table, column), _GUESSED_WIDTH)
        return _width_of(term)
