"""The aggregates and window functions of both dialects. Scalar functions are in `engine.functions`."""

from __future__ import annotations

from typing import Any, NamedTuple

from crescando.schema import DataType
from crescando.sql.tree import Node

_BOOL, _INT, _FLOAT, _STRING = DataType.BOOL, DataType.INT64, DataType.FLOAT64, DataType.STRING


class AggregateSignature(NamedTuple):
    """A signature. An argument of None takes any type, and a result of None has the type of the first."""

    arguments: tuple[DataType | None, ...]
    result: DataType | None
    n_optional: int = 0
    in_postgres: bool = True
    needs_window: bool = False
    is_ordered_set: bool = False
    """Whether its first argument can be written in WITHIN GROUP."""
    has_constant: bool = False
    """Whether its second argument must be a constant."""


def _each(
    names: str, *arguments: DataType | None, returns: DataType | None, **facts: Any
) -> dict[str, AggregateSignature]:
    return dict.fromkeys(names.split(), AggregateSignature(arguments, returns, **facts))


SIGNATURES = {
    **_each("count", None, returns=_INT, n_optional=1),
    **_each("sum avg min max", None, returns=None),
    **_each("stddev stddev_pop stddev_samp variance var_pop var_samp", _FLOAT, returns=_FLOAT),
    **_each("corr covar_pop covar_samp regr_slope regr_intercept", _FLOAT, _FLOAT, returns=_FLOAT),
    **_each("regr_avgx regr_avgy regr_r2 regr_sxx regr_sxy regr_syy", _FLOAT, _FLOAT, returns=_FLOAT),
    **_each("regr_count", _FLOAT, _FLOAT, returns=_INT),
    **_each("percentile_cont", _FLOAT, _FLOAT, returns=_FLOAT, is_ordered_set=True, has_constant=True),
    **_each("percentile_disc", None, _FLOAT, returns=None, is_ordered_set=True, has_constant=True),
    **_each("mode", None, returns=None, is_ordered_set=True),
    **_each("bool_and bool_or every", _BOOL, returns=_BOOL),
    **_each("bit_and bit_or bit_xor", _INT, returns=_INT),
    **_each("string_agg", _STRING, _STRING, returns=_STRING, n_optional=1, has_constant=True),
    **_each("grouping", *(None,) * 31, returns=_INT, n_optional=30),
    **_each("row_number rank dense_rank", returns=_INT, needs_window=True),
    **_each("percent_rank cume_dist", returns=_FLOAT, needs_window=True),
    **_each("ntile", _INT, returns=_INT, needs_window=True),
    **_each("lag lead", None, _INT, None, returns=None, n_optional=2, needs_window=True),
    **_each("first_value last_value", None, returns=None, needs_window=True),
    **_each("nth_value", None, _INT, returns=None, needs_window=True),
    **_each("any_value", None, returns=None),
    **_each("arg_min arg_max", None, None, returns=None, in_postgres=False),
    **_each("total median", _FLOAT, returns=_FLOAT, in_postgres=False),
    **_each("quantile_cont", _FLOAT, _FLOAT, returns=_FLOAT, has_constant=True, in_postgres=False),
    **_each("quantile_disc", None, _FLOAT, returns=None, has_constant=True, in_postgres=False),
    # The neighbors of a continuous percentile, given an ORDER BY that puts NULL last.
    **_each("value_below value_above", None, _FLOAT, returns=None, has_constant=True, in_postgres=False),
    **_each("array_agg first_mode", None, returns=None, in_postgres=False),
}
SIGNATURES["group_concat"] = SIGNATURES["string_agg"]._replace(in_postgres=False)

AGGREGATES = frozenset({"count", "sum", "min", "max", "avg"})
"""The aggregates that storage computes. The others need DuckDB."""

ARRAY_OF_ROWS = "array_of_rows"
"""The function that collects the rows of a subquery in their order, for ``ARRAY(query)``."""


def aggregate_of(node: Node) -> AggregateSignature | None:
    """Return the aggregate or window function that a node calls, if any."""
    return SIGNATURES.get(node.this) if node.key == "function" else None
