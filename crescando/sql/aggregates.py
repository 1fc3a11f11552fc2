"""The aggregates and window functions. Scalar functions are in `compute.functions`."""

from typing import Any, Literal, NamedTuple

from crescando.schema import DataType
from crescando.sql.tree import Node

_BOOL, _INT, _FLOAT, _STRING = DataType.BOOL, DataType.INT64, DataType.FLOAT64, DataType.STRING

Method = Literal["count", "sum", "min", "max", "list", "mode", "percentile", "rank", "neighbor", "frame row"]
"""How a result is computed. For example, ``avg`` follows from a sum, and ``bool_and`` is a minimum."""


class AggregateSignature(NamedTuple):
    """Declares a function to the binder, the typer, the rules and the executors.

    An argument of None takes any type, and a result of None has the type of the first. With the defaults, no
    rule assumes anything about the function, and DuckDB computes it.
    """

    arguments: tuple[DataType | None, ...]
    result: DataType | None
    n_optional: int = 0
    in_postgres: bool = True
    needs_window: bool = False
    is_ordered_set: bool = False
    """Whether its first argument can be written in WITHIN GROUP."""
    has_constant: bool = False
    """Whether its second argument must be a constant."""
    method: Method | None = None
    """None if the interpreter does not compute it."""
    in_storage: bool = False
    """Whether a read or a shared join can compute it."""
    in_duckdb: str = ""
    """DuckDB's name for it, if that can differ."""
    ignores_order: bool = False
    """Whether every executor has the same result for any order of the rows."""
    is_positional: bool = False
    """Whether a window without ORDER BY must still pass it the rows in the order of the input."""
    is_statistic: bool = False
    """Whether a shared join derives it from sums of its arguments and their products."""
    counts_rows: bool = False
    """Whether it exceeds the number of rows that sort earlier, so that a bound on it limits the rows."""

    @property
    def is_basic(self) -> bool:
        """Whether storage computes it without keeping the values."""
        return self.in_storage and not self.is_ordered_set

    @property
    def is_extreme(self) -> bool:
        """Whether the least or the greatest value is a valid result, so that duplicates do not matter."""
        return self.method in ("min", "max")


def _each(
    names: str, *arguments: DataType | None, returns: DataType | None, **facts: Any
) -> dict[str, AggregateSignature]:
    return dict.fromkeys(names.split(), AggregateSignature(arguments, returns, **facts))


_STATISTIC = {"is_statistic": True}
_STORED = {"in_storage": True, "ignores_order": True}
_PERCENTILE = {"method": "percentile", "has_constant": True}

SIGNATURES = {
    **_each("count", None, returns=_INT, n_optional=1, method="count", **_STORED),
    **_each("sum avg", None, returns=None, method="sum", **_STORED),
    **_each("min", None, returns=None, method="min", **_STORED),
    **_each("max", None, returns=None, method="max", **_STORED),
    **_each("stddev stddev_pop stddev_samp variance var_pop var_samp", _FLOAT, returns=_FLOAT, **_STATISTIC),
    **_each(
        "corr covar_pop covar_samp regr_slope regr_intercept", _FLOAT, _FLOAT, returns=_FLOAT, **_STATISTIC
    ),
    **_each(
        "regr_avgx regr_avgy regr_r2 regr_sxx regr_sxy regr_syy", _FLOAT, _FLOAT, returns=_FLOAT, **_STATISTIC
    ),
    **_each("regr_count", _FLOAT, _FLOAT, returns=_INT, **_STATISTIC),
    **_each("percentile_cont", _FLOAT, _FLOAT, returns=_FLOAT, is_ordered_set=True, **_PERCENTILE, **_STORED),
    **_each("percentile_disc", None, _FLOAT, returns=None, is_ordered_set=True, **_PERCENTILE, **_STORED),
    **_each("mode", None, returns=None, is_ordered_set=True, method="mode"),
    **_each("bool_and every", _BOOL, returns=_BOOL, method="min", ignores_order=True, in_duckdb="bool_and"),
    **_each("bool_or", _BOOL, returns=_BOOL, method="max", ignores_order=True),
    **_each("bit_and bit_or bit_xor", _INT, returns=_INT),
    **_each("string_agg", _STRING, _STRING, returns=_STRING, n_optional=1, has_constant=True, method="list"),
    **_each("grouping", *(None,) * 31, returns=_INT, n_optional=30, ignores_order=True),
    **_each(
        "row_number", returns=_INT, needs_window=True, method="rank", is_positional=True, counts_rows=True
    ),
    **_each("rank", returns=_INT, needs_window=True, method="rank", counts_rows=True),
    **_each("dense_rank", returns=_INT, needs_window=True, method="rank"),
    **_each("percent_rank cume_dist", returns=_FLOAT, needs_window=True, method="rank"),
    **_each("ntile", _INT, returns=_INT, needs_window=True, method="rank", is_positional=True),
    **_each(
        "lag lead",
        None,
        _INT,
        None,
        returns=None,
        n_optional=2,
        needs_window=True,
        method="neighbor",
        is_positional=True,
    ),
    **_each("first_value last_value", None, returns=None, needs_window=True, method="frame row"),
    **_each("nth_value", None, _INT, returns=None, needs_window=True, method="frame row"),
    **_each("any_value", None, returns=None, method="min"),
    **_each("arg_min arg_max", None, None, returns=None, in_postgres=False),
    **_each("total median", _FLOAT, returns=_FLOAT, in_postgres=False),
    **_each("quantile_cont", _FLOAT, _FLOAT, returns=_FLOAT, has_constant=True, in_postgres=False),
    **_each("quantile_disc", None, _FLOAT, returns=None, has_constant=True, in_postgres=False),
    # The neighbors of a continuous percentile, given an ORDER BY that puts NULL last.
    **_each("value_below value_above", None, _FLOAT, returns=None, in_postgres=False, **_PERCENTILE),
    **_each("array_agg", None, returns=None, in_postgres=False, method="list"),
    **_each("first_mode", None, returns=None, in_postgres=False, method="mode"),
}
SIGNATURES["group_concat"] = SIGNATURES["string_agg"]._replace(in_postgres=False)

AGGREGATES = frozenset(name for name, each in SIGNATURES.items() if each.is_basic)
"""The aggregates that expressions of the table API have as operators."""

ARRAY_OF_ROWS = "array_of_rows"
"""The function that collects the rows of a subquery in their order, for ``ARRAY(query)``."""


def aggregate_of(node: Node) -> AggregateSignature | None:
    """Return the aggregate or window function that a node calls, if any."""
    return SIGNATURES.get(node.this) if node.key == "function" else None
