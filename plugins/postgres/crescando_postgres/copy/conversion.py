"""Convert the fields of a COPY to Arrow columns of the table's types.

Arrow converts a column whose fields all have their usual form. Any other column is converted field by field,
which applies all of PostgreSQL's rules and finds the row of an error.
"""

from collections.abc import Callable, Sequence
from contextlib import suppress
from functools import partial
from typing import Any

import numpy as np
import pyarrow as pa
import pyarrow.compute as pc
from numpy.typing import NDArray

from crescando import ColumnDef, TableSchema
from crescando.client.data.arrow import marked_normal
from crescando.sql.column_input import is_json
from crescando.sql.parser.copy import Copy
from crescando.sql.postgres import zones
from crescando.sql.postgres.inputs import BOOLEANS
from crescando_postgres.copy.fitting import field_reader
from crescando_postgres.copy.rejections import Failure, Rejections
from crescando_postgres.copy.splitting import Absent, Block, Field, missing_data
from crescando_postgres.errors import PgError
from crescando_postgres.types import field_of, oids
from crescando_postgres.types.stored import fits_arrow
from crescando_postgres.types.vectors import content

_CHARACTERS = (oids.TEXT, oids.VARCHAR, oids.BPCHAR)
_DATE = r"[1-8]\d{3}-\d\d-\d\d"
_CLOCK = r"([01]\d|2[0-3]):[0-5]\d:[0-5]\d"
_ZONE = r"(Z|[+-](0\d|1[0-5])(:[0-5]\d)?)"
_FLOATS = {
    oids.FLOAT4: r"-?\d{1,20}(\.\d{1,20})?([eE][+-]?(0?\d|1[0-7]))?",
    oids.FLOAT8: r"-?\d{1,25}(\.\d{1,25})?([eE][+-]?\d\d?)?",
}
"""Numbers that can neither overflow nor underflow."""


class Converter:
    """Converts the blocks of one COPY.

    `evaluate_default` returns a number of values of a column's default, as fields in the text format.
    """

    def __init__(
        self,
        copy: Copy,
        table: TableSchema,
        columns: Sequence[ColumnDef],
        evaluate_default: Callable[[ColumnDef, int], list[bytes | None]],
        rejections: Rejections,
    ) -> None:
        self._table, self._names = table.local_name, [column.name for column in columns]
        self._copy, self._evaluate_default, self._rejections = copy, evaluate_default, rejections
        forced = (copy.forced(option, self._names) for option in ("force_not_null", "force_null"))
        self._columns = list(map(partial(ColumnConverter, copy), columns, *forced))
        required = (
            x.name for x in table.columns if not (x.nullable or x.default or x.identity or x.generated)
        )
        self._omitted = sorted(set(required) - set(self._names))

    def convert(self, block: Block) -> pa.Table:
        """Return the rows of a block that are not skipped, or raise the error of its first invalid row."""
        arrays, failures = [], list[Failure]()
        n_rows = len(block.columns[0])
        for name in self._omitted:
            failures += (Failure(row, _null_error(self._table, name)) for row in range(n_rows))
        for column, fields in zip(self._columns, block.columns, strict=True):
            array, failed = column.convert(fields)
            arrays.append(array)
            failures += failed
        is_kept = np.ones(n_rows, np.bool_)
        is_kept[self._rejections.skipped_rows(failures, block.line_of)] = False
        for at, (column, fields) in enumerate(zip(self._columns, block.columns, strict=True)):
            if self._copy.default is not None and not isinstance(fields, pa.Array):
                rows = np.flatnonzero(is_kept & [each is Absent.DEFAULT for each in fields])
                arrays[at] = self._with_defaults(column, arrays[at], rows, block)
            if failures:
                arrays[at] = arrays[at].filter(pa.array(is_kept))
            if column.is_json:
                arrays[at] = marked_normal(arrays[at])
        return pa.table(arrays, self._names)

    def _with_defaults(
        self, column: ColumnConverter, array: pa.Array, rows: NDArray[np.intp], block: Block
    ) -> pa.Array:
        """Return a column with its default in some rows. The store generates an identity value for NULL."""
        if column.definition.identity or not len(rows):
            return array
        defaults, failures = column.convert_each(self._evaluate_default(column.definition, len(rows)))
        if failures:
            raise self._rejections.error_of(failures[0], block.line_of(int(rows[failures[0].row])))
        sources = np.arange(len(array))
        sources[rows] = len(array) + np.arange(len(rows))
        return pa.concat_arrays([array, defaults]).take(sources)


def _null_error(table: str, column: str) -> PgError:
    message = f'null value in column "{column}" of relation "{table}" violates not-null constraint'
    return PgError("23502", message, table=table, column=column)


class ColumnConverter:
    """Converts the fields of one column."""

    def __init__(
        self, copy: Copy, column: ColumnDef, force_not_null: bool = False, force_null: bool = False
    ) -> None:
        self._copy, self.definition, self._field = copy, column, field_of(column)
        self.is_json = is_json(column)
        self._force_not_null, self._force_null = force_not_null, force_null
        kind = column.type.descriptor.arrow(pa) if fits_arrow(column.type) else pa.string()
        self._type = {pa.string(): pa.large_string(), pa.binary(): pa.large_binary()}.get(kind, kind)

    def convert(self, fields: Sequence[Field] | pa.Array) -> tuple[pa.Array, list[Failure]]:
        """Return the values and the failures; see `convert_each`."""
        if isinstance(fields, pa.Array):
            if self._force_not_null or self._force_null:
                fields = pa.array(self._forced(fields.to_pylist()), fields.type)
            if self.definition.nullable or not fields.null_count:
                with suppress(pa.ArrowInvalid):
                    if (array := self._convert_at_once(fields)) is not None:
                        return array, []
            return self.convert_each(fields.to_pylist())
        return self.convert_each(self._forced(fields))

    def _forced(self, fields: Sequence[Field]) -> Sequence[Field]:
        if not (self._force_not_null or self._force_null):
            return fields
        null = self._copy.null
        unquoted, in_quotes = null if self._force_not_null else None, None if self._force_null else null
        return [unquoted if each is None else in_quotes if each == null else each for each in fields]

    def convert_each(self, fields: Sequence[Field]) -> tuple[pa.Array, list[Failure]]:
        """Convert field by field. A default marker and an invalid field become NULL.

        Unless the COPY skips rows, the conversion stops at the first invalid field.
        """
        decode, name = field_reader(self.definition, self._copy.is_binary), self.definition.name
        # Input often repeats a value, and the distinct fields keep the order of their first rows.
        values: dict[Field, Any] = dict.fromkeys(fields)
        errors: dict[Field, PgError] = {}
        for field in values:
            try:
                if isinstance(field, bytes):
                    values[field] = decode(field)
                else:
                    self._check_absence(field)
            except PgError as error:
                errors[field] = error.with_traceback(None)
                if not self._copy.skips_errors:
                    break
        array = pa.array(list(map(values.__getitem__, fields)), self._type)
        if not errors:
            return array, []
        return array, [
            Failure(row, errors[x], name, None if self._copy.is_binary else x)
            for row, x in enumerate(fields)
            if x in errors
        ]

    def _check_absence(self, field: Absent | None) -> None:
        column = self.definition
        if field is None and not column.nullable:
            raise _null_error(self._copy.table, column.name)
        if field is Absent.MISSING:
            raise missing_data(column.name)
        if field is Absent.DEFAULT and not (column.default or column.identity):
            detail = f'Column "{column.name}" has no default value.'
            raise PgError("22P04", "unexpected default marker in COPY data", detail=detail)

    def _convert_at_once(self, fields: pa.Array) -> pa.Array | None:
        """Convert with Arrow. Return None or raise `ArrowInvalid` unless every field has the usual form."""
        kind, oid, typmod = self.definition.type, self._field.oid, self._field.typmod
        if fields.null_count == len(fields):
            return pa.nulls(len(fields), self._type)
        if self._copy.is_binary and oid not in _CHARACTERS:
            return self._unpacked(fields) if oid in oids.STRUCT_FORMATS else None
        strings = fields.cast(pa.large_string())
        if oid in _CHARACTERS:
            strings = pc.ascii_rtrim(strings, " ") if oid == oids.BPCHAR else strings
            fits = typmod < 0 or pc.max(pc.utf8_length(strings)).as_py() <= typmod - oids.HEADER
            return strings if fits and b"\0" not in content(strings) else None
        if kind.is_integer:
            # Arrow would also accept hexadecimal numbers.
            return None if content(strings).translate(None, b"-0123456789") else strings.cast(self._type)
        if oid == oids.BOOL:
            found = pc.index_in(pc.ascii_lower(strings), pa.array(list(BOOLEANS), strings.type))
            return (
                pa.array(list(BOOLEANS.values())).take(found)
                if found.null_count == strings.null_count
                else None
            )
        if kind.is_timestamp:
            return self._timestamps(strings)
        if kind.precision:
            whole = rf"\d{{1,{kind.precision - kind.scale}}}" if kind.precision > kind.scale else "0"
            pattern = f"-?{whole}{_fraction(kind.scale)}"
        elif oid == oids.NUMERIC:
            pattern = r"-?\d{1,38}" + _fraction(38)
        elif oid == oids.TIME:
            pattern = self._clock()
        else:
            pattern = _DATE if oid == oids.DATE else _FLOATS.get(oid, "")
        return strings.cast(self._type) if pattern and _all_match(strings, pattern) else None

    def _unpacked(self, fields: pa.Array) -> pa.Array:
        form = np.dtype(oids.STRUCT_FORMATS[self._field.oid])
        present = fields.drop_null()
        present.cast(pa.binary(form.itemsize))  # Raises if a field has another size.
        is_valid, values = fields.is_valid().to_numpy(False), np.zeros(len(fields), form.newbyteorder("="))
        values[is_valid] = np.frombuffer(content(present), form)
        return pa.array(values, mask=~is_valid).cast(self._type)

    def _clock(self) -> str:
        """Return the pattern of the times that need no rounding."""
        return _CLOCK + _fraction(6 if self._field.typmod < 0 else self._field.typmod)

    def _timestamps(self, strings: pa.Array) -> pa.Array | None:
        pattern = f"{_DATE}[ T]{self._clock()}"
        if _all_match(strings, pattern + _ZONE):
            if self._type.tz:
                return strings.cast(self._type)
            strings = pc.replace_substring_regex(strings, _ZONE + "$", "")
        elif (self._type.tz and not zones.current().is_utc) or not _all_match(strings, pattern):
            return None
        return strings.cast(pa.timestamp("us")).view(self._type)


def _fraction(digits: int) -> str:
    return rf"(\.\d{{1,{digits}}})?" if digits else ""


def _all_match(strings: pa.Array, pattern: str) -> bool:
    return not pc.match_substring_regex(strings, f"^{pattern}$").false_count
