"""Writes IN, ANY and ALL of a row, for the cases in which DuckDB's own are missing or wrong.

DuckDB has them only for equality with an uncorrelated subquery. For any other operator, it would compare the
rows as structs, in which NULL is an ordinary value.
"""

from collections.abc import Sequence

_MEMBERSHIP = {"IN": "= ANY", "= ANY": "= ANY", "<> ALL": "<> ALL"}


def row_test(
    form: str,
    left: Sequence[str],
    rows: str,
    columns: Sequence[str],
    *,
    is_correlated: bool,
    stays_outside: bool,
    is_conjunct: bool,
) -> str:
    """Compare the values `left` with the `columns` of a query in parentheses.

    If `stays_outside`, the values would change their meaning inside a subquery, as ``count(*)`` does.
    If `is_conjunct`, NULL has the same effect as FALSE.
    """
    if form in _MEMBERSHIP and not is_correlated:
        return f"(({', '.join(left)}) {form} {rows})"
    op, quantifier = _MEMBERSHIP.get(form, form).split()
    if stays_outside:
        return _over_list(op, quantifier, left, rows, columns)
    test = _comparison(op, left, columns)
    if is_conjunct and (op, quantifier) == ("=", "ANY"):  # It becomes a hash join.
        return f"(EXISTS (SELECT 1 FROM {rows} WHERE {test}))"
    return f"(TRUE = {quantifier} (SELECT {test} FROM {rows}))"


def _comparison(op: str, left: Sequence[str], right: Sequence[str]) -> str:
    *pairs, last = zip(left, right, strict=True)
    sql = f" {op} ".join(last)
    for a, b in reversed(pairs):
        if op in ("=", "<>"):
            sql = f"({a} {op} {b} {'AND' if op == '=' else 'OR'} {sql})"
        else:
            sql = f"({a} {op.removesuffix('=')} {b} OR ({a} = {b} AND {sql}))"
    return sql


def _over_list(op: str, quantifier: str, left: Sequence[str], rows: str, columns: Sequence[str]) -> str:
    """Evaluate the values once, and compare them with a list of the rows."""
    listed = f"(SELECT list(struct_pack({', '.join(columns)})) FROM {rows})"
    values = ", ".join(f"{name} := {sql}" for name, sql in zip(columns, left, strict=True))
    test = _comparison(op, [f"tested['{x}']" for x in columns], [f"other['{x}']" for x in columns])
    # In the order FALSE, NULL, TRUE, the result of ANY is the maximum and that of ALL the minimum.
    ranks = f"list_transform(tested['others'], lambda other: coalesce(2 * CAST({test} AS INTEGER), 1))"
    rank = f"coalesce(list_max({ranks}), 0)" if quantifier == "ANY" else f"coalesce(list_min({ranks}), 2)"
    operands = f"[struct_pack({values}, others := {listed})]"
    return f"(list_transform({operands}, lambda tested: nullif({rank}, 1) = 2)[1])"
