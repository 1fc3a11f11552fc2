"""Evaluates a correlated query once, for all distinct values of its outer columns: its *domain*.

Each of its rows then has the number of the domain's row that it belongs to, its `OWNER`. Every operator
treats the rows of one owner as a relation of their own, and keeps them in the order of their owners. This is
the method of Neumann and Kemper's "Unnesting Arbitrary Queries".
"""

from collections.abc import Sequence
from typing import NamedTuple

import numpy as np

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.unpacked import Unpacked, concatenated
from crescando.compute.expressions.values import Value, as_integers
from crescando.query.execute.interpreter.vectors import UnimplementedError, VectorRows, bounded, numbered
from crescando.query.logical import plan
from crescando.schema import DataType

OWNER = plan.Field("owner", "", 0)


class Result(NamedTuple):
    """The rows of a query. Those of a correlated one have `owners`."""

    values: Sequence[Value]
    n_rows: int
    owners: I64 | None = None

    def take(self, index: I64) -> Result:
        """Return some of the rows."""
        owners = None if self.owners is None else self.owners[index]
        return Result([each.take(index) for each in self.values], len(index), owners)


class Runs(NamedTuple):
    """For each of some rows, the `sizes[n]` rows of a result that begin at `starts[n]`."""

    starts: I64
    sizes: I64

    def pairs(self) -> tuple[I64, I64]:
        """Return the number of the run and that of the result's row, for each row of each run."""
        sizes = self.sizes
        places = np.arange(bounded(int(sizes.sum())))
        runs = np.arange(len(sizes)).repeat(sizes)
        places += (self.starts - (sizes.cumsum() - sizes))[runs]
        return runs, places

    def take(self, index: I64) -> Runs:
        """Return some of the runs."""
        return Runs(self.starts[index], self.sizes[index])


def runs_of(owners: I64, n_owners: int) -> Runs:
    """Return the rows of each owner."""
    sizes = np.bincount(owners, minlength=n_owners)
    return Runs(sizes.cumsum() - sizes, sizes)


def domain_of(rows: VectorRows, fields: Sequence[plan.Operand]) -> tuple[VectorRows, I64]:
    """Return the distinct values of some columns, and the owner that stands for each row."""
    if not all(each in rows.values for each in fields):
        raise UnimplementedError
    values = {each: rows.values[each] for each in fields}
    firsts, owners = numbered([key for each in values.values() for key in _exact_keys(each)], rows.n_rows)
    domain = VectorRows(values, rows.n_rows).take(firsts)
    domain.values[OWNER] = Value(DataType.INT64, np.arange(domain.n_rows))
    return domain, owners


def halves(domain: VectorRows) -> list[VectorRows]:
    """Divide a domain into two, each with its own numbers for its owners."""
    found = [domain.take(each) for each in np.array_split(np.arange(domain.n_rows), 2)]
    for each in found:
        each.values[OWNER] = Value(DataType.INT64, np.arange(each.n_rows))
    return found


def reunited(first: Result, second: Result, n_first_owners: int) -> Result:
    """Return the result for a domain, given those for its `halves`."""
    assert first.owners is not None
    assert second.owners is not None
    lengths = [first.n_rows, second.n_rows]
    n_rows = bounded(sum(lengths), len(first.values))
    values = [concatenated(each, lengths) for each in zip(first.values, second.values, strict=True)]
    return Result(values, n_rows, np.append(first.owners, second.owners + n_first_owners))


def _exact_keys(value: Value) -> list[I64]:
    """Return integers that agree only for identical values. A subquery can distinguish 1.0 from 1.00."""
    if isinstance(value, Unpacked):
        keys = [*value.units, *([] if value.scales is None else [value.scales.astype(np.int64)])]
    else:
        keys = [as_integers(np.ascontiguousarray(value.data)).astype(np.int64, copy=False)]
    return keys if value.valid is None else [value.valid.astype(np.int64), *(x * value.valid for x in keys)]


def owners_of(rows: VectorRows) -> I64 | None:
    """Return the owner of each row, if they belong to a correlated query."""
    return rows.values[OWNER].data if OWNER in rows.values else None
