"""Make DuckDB claim the bytes of long strings before it copies them.

A vector can refer to one long string 2,048 times at no cost. It takes that much memory only in a
concatenation, as the argument of a callback, or as part of the result. The compiler marks those calls. If
a query can have long strings, each one first passes their lengths to a function that claims the sum.
"""

import re
from collections.abc import Callable, Sequence

from crescando.schema import DataType

CLAIM, CLAIM_EACH = NAMES = "claim", "claim each"
"""DuckDB calls the first only once for constants. The second is volatile, which a group key cannot be."""

_LENGTH_MIN = 4_096
"""Shorter strings need no call."""

_SIZES = {
    "VARCHAR": "strlen({0})",
    "BLOB": "octet_length({0})",
    "VARCHAR[]": "8 * len({0}) + coalesce(list_sum(list_transform({0}, lambda e: strlen(e)))::BIGINT, 0)",
    "BLOB[]": "8 * len({0}) + coalesce(list_sum(list_transform({0}, lambda e: octet_length(e)))::BIGINT, 0)",
    "fixed[]": "8 * len({0})",
}
"""The bytes of a value, by its `_form`."""

_CALL, _CALL_END, _OPERAND, _OPERAND_END = "\x02", "\x03", "\x04", "\x05"
_MARKS = re.compile(f"{_OPERAND}\\S+ |[{_CALL}{_CALL_END}{_OPERAND_END}]")
_INNERMOST_CALL = re.compile(f"{_CALL}([^{_CALL}{_CALL_END}]*+){_CALL_END}")
_MARKED_OPERAND = re.compile(f"{_OPERAND}(\\S+) ([^{_OPERAND_END}]*+){_OPERAND_END}")


def marked(
    write: Callable[[Sequence[str]], str],
    operands: Sequence[str],
    kinds: Sequence[DataType],
    *,
    are_lists: bool = False,
) -> str:
    """Return the SQL of a call that copies its operands. It must pass through `plain` or `measured`."""
    forms = [f"{_form(each)}[]" if are_lists else _form(each) for each in kinds]
    if _SIZES.keys().isdisjoint(forms):
        return write(operands)
    enclosed = [f"{_OPERAND}{form} {sql}{_OPERAND_END}" for form, sql in zip(forms, operands, strict=True)]
    return _CALL + write(enclosed) + _CALL_END


def size_of(sql: str, kind: DataType) -> str:
    """Return the SQL of a value's approximate bytes."""
    return _SIZES.get(_form(kind), "8").format(sql)


def _form(kind: DataType) -> str:
    can_be_long = kind.is_textual and not kind.is_wide_decimal and kind.descriptor.duckdb in _SIZES
    return kind.descriptor.duckdb if can_be_long else "fixed"


def plain(sql: str) -> str:
    """Remove the marks."""
    return _MARKS.sub("", sql) if _CALL in sql else sql


def measured(sql: str, outputs: Sequence[DataType]) -> str:
    """Return a query that claims the memory of its marked calls and of its result."""
    n_replaced = 1
    while n_replaced:
        sql, n_replaced = _INNERMOST_CALL.subn(_measured_call, sql)
    lengths = [_SIZES.get(each.descriptor.duckdb) for each in outputs]
    if not any(lengths):
        return sql
    items = (
        _claiming(CLAIM_EACH, length.format(f"#{n}"), (), f"#{n}") if length else f"#{n}"
        for n, length in enumerate(lengths, 1)
    )
    return f"SELECT {', '.join(items)} FROM ({sql})"


def _measured_call(call: re.Match[str]) -> str:
    """Pass the operands to a lambda, so that each is evaluated once for both the claim and the call."""
    operands, lengths, others = dict[str, str](), list[str](), list[str]()

    def variable(operand: re.Match[str]) -> str:
        name = f"operand{len(operands)}"
        operands[name] = operand[2]
        if length := _SIZES.get(operand[1]):
            lengths.append(f"coalesce({length.format(name)}, 0)")
        else:
            others.append(name)
        return name

    result = _MARKED_OPERAND.sub(variable, call[1])
    body = _claiming(CLAIM, " + ".join(lengths), others, result)
    return f"invoke(lambda {', '.join(operands)}: {body}, {', '.join(operands.values())})"


def _claiming(function: str, size: str, others: Sequence[str], sql: str) -> str:
    # A string that is constant in a vector, like that of OVER (), is copied for each row if another operand
    # varies. The claim depends on those too, so that DuckDB repeats it in the same cases.
    claim = f'"{function}"({size}, hash({", ".join(others) or 0}))'
    return f"(CASE WHEN CASE WHEN {size} >= {_LENGTH_MIN} THEN {claim} ELSE true END THEN {sql} END)"
