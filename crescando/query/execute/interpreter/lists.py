"""Collects rows into arrays or strings, and expands arrays into rows."""

from crescando.compute.columns.sort_keys import I64
from crescando.compute.expressions.constants import as_value
from crescando.compute.expressions.joining import joined, rows_of, run_starts, runs_of, value_of
from crescando.compute.expressions.values import Value
from crescando.compute.functions.array_packing import packed, unpacked_arrays
from crescando.query.execute.interpreter.arguments import Arguments
from crescando.query.execute.interpreter.members import Members
from crescando.query.execute.interpreter.vectors import DeclinedError, bounded, keys_of
from crescando.schema import DataType

_BYTES_MAX = 1 << 25
"""The total size of the strings that one step collects. It bounds the time between deadline checks."""


def arrays_of(elements: Value, lengths: I64, kind: DataType) -> Value:
    """Return one array of the type `kind` for each length, from consecutive elements."""
    _check_size(elements)
    arrays = packed(elements, lengths, kind)
    if arrays.error is not None:
        raise DeclinedError
    return arrays


def elements_of(arrays: Value) -> tuple[Value, I64]:
    """Return the elements of all arrays in order, and the length of each array. NULL has the length 0."""
    found = unpacked_arrays(arrays)
    bounded(int(found.lengths.sum()))
    return found.flattened(), found.lengths


def _check_size(value: Value, n_added: int = 0) -> None:
    """Decline too many bytes, if each row adds some to its string."""
    if (dictionary := value.dictionary) is None:
        return
    n_rows = len(value.data)
    may_exceed = n_rows * (dictionary.longest + n_added) > _BYTES_MAX
    if may_exceed and dictionary.bytes_of(value.data) + n_rows * n_added > _BYTES_MAX:
        raise DeclinedError


def listed(arguments: Arguments, members: Members) -> Value:
    """Return an array or a string for each group. Without ORDER BY, the rows keep their order."""
    call, value, is_array = arguments.call, arguments.value(), arguments.call.name == "array_agg"
    keys = arguments.sort_keys(call.order, members)
    if call.is_distinct and not (keys or is_array):
        keys = keys_of(value)
    members = members.where(arguments.is_kept).where(None if is_array else value.valid).sorted(keys)
    if call.is_distinct:
        members = members.distinct(value)
    if value.type.is_wide_decimal:  # Pack each number once, since the frames of a window repeat it.
        value = Value(value.type, value.data, value.valid, None, value.dictionary)
    elements, lengths = value.take(members.rows), members.sizes()
    if is_array:
        found = arrays_of(elements, lengths, arguments.result)
    else:
        separator = arguments.constant() if call.arguments[1:] else as_value([","], DataType.STRING)
        found = _joined_strings(elements, lengths, separator)
    if not lengths.all():
        found.valid = lengths > 0
    return found


def _joined_strings(strings: Value, lengths: I64, separator: Value) -> Value:
    _check_size(strings, separator.get_dictionary().longest)
    parts = [rows_of(separator).only(~run_starts(lengths)), rows_of(strings)]
    return value_of(runs_of(joined(parts, len(strings.data)), lengths), DataType.STRING)
