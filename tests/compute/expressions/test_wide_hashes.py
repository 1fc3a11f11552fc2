"""The vectorised steps of a sum of distinct hashes, compared with their forms for single values."""

from random import Random

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.column_rows import ColumnRows
from crescando.compute.expressions.values import to_column
from crescando.compute.scalar.terms import compile_term
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.shape import Apply, ColumnRef
from crescando.expressions.values.columns import column_from_list
from crescando.schema import ColumnDef, DataType
from tests.compute.expressions.test_wide import INT, numbers
from tests.scale import scaled


def test_columns_are_fitted_and_printed_like_single_values():
    kinds = (VARDECIMAL, INT, INT)
    fitted = Apply("numeric_fit", tuple(map(ColumnRef, range(3), kinds)), VARDECIMAL)
    term = Apply("cast", (fitted,), DataType.STRING)
    scalar = compile_term(term, {0: 0, 1: 1, 2: 2}, ())
    for seed in range(scaled(200, 5_000)):
        rng = Random(seed)
        n_rows = 5_000 if seed % 100 == 0 else rng.choice([0, 1, 3, 24])
        precision, scale = rng.choice([3, 18, 39, 65, 1000]), rng.choice([0, 0, 0, 3])
        lists = (numbers(rng, VARDECIMAL, n_rows), [precision] * n_rows, [scale] * n_rows)
        columns = [column_from_list(x, ColumnDef("x", kind)) for x, kind in zip(lists, kinds, strict=True)]
        value = ColumnRows(columns, n_rows).evaluated(term)
        found = to_column(value).to_list()
        if value.error is not None:
            found = [Cause(error) if error else x for x, error in zip(found, value.error, strict=True)]
        assert found == list(map(scalar, zip(*(x.to_list() for x in columns), strict=True))), seed
