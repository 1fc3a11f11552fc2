"""Mapping and compatibility checks between Spark types and column types; no values are converted here.

A DataFrame column is compatible with a table column if every value of its type can be stored exactly.
Decimals are checked by value during the load instead, because Spark's arithmetic inflates their
declared precision.
"""

from __future__ import annotations

from collections.abc import Iterable, Sequence
from typing import TYPE_CHECKING, Any

from crescando.catalog.datatypes import BY_CLASS
from crescando.catalog.datatypes.arrays import array_type
from crescando.catalog.datatypes.registry import PRECISION_MAX
from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.errors import SpecError, TypeMismatchError, UnknownColumnError
from crescando.registry import Choice
from crescando.schema import ColumnDef, DataType, Partition, TableSchema, select_partition

if TYPE_CHECKING:
    from pyspark.sql import DataFrame
    from pyspark.sql import types as spark

_TYPES = {kind.descriptor.spark: kind for kind in (*DataType, *BY_CLASS.values())}
"""By class name in `pyspark.sql.types`. Types are matched by name, since older versions lack some classes."""

_DOCUMENTS = "ArrayType", "MapType", "StructType"

_NESTED = (
    "is nested, which needs a json or jsonb column: flatten it (df.select('{0}.*')), expand it into rows "
    "(explode), or store it as a string (to_json)"
)

_UNSUPPORTED_HINTS = {
    **dict.fromkeys(_DOCUMENTS, _NESTED),
    "VariantType": (
        "is nested, which is not supported: store it as a string (to_json), or extract columns from it "
        "(variant_get)"
    ),
    "YearMonthIntervalType": "is not supported: store months as an int",
    "CalendarIntervalType": "is not supported: cast it to string",
    "NullType": "has no type: cast it, as in lit(None).cast('string')",
}


def resolve(name: str, known: Sequence[str], owner: str) -> str:
    """Match a column name regardless of case, as Spark does; an exact match wins.

    Raises
    ------
    UnknownColumnError, TypeMismatchError
        If no column matches, or several do.
    """
    if name in known:
        return name
    matches = [each for each in known if each.lower() == name.strip().lower()]
    if not matches:
        raise UnknownColumnError(name, owner, tuple(known))
    if len(matches) > 1:
        raise TypeMismatchError(
            f"column {name!r} of {owner!r} is ambiguous: write {' or '.join(map(repr, matches))}"
        )
    return matches[0]


def column_of(table: TableSchema, name: str) -> ColumnDef:
    """Return the column that a name resolves to."""
    return table.column(resolve(name, table.column_names, table.name))


def columns_of(table: TableSchema, names: Iterable[str], what: str = "the column list") -> tuple[str, ...]:
    """Return the table's spelling of each name; two names for one column are an error."""
    resolved = tuple(column_of(table, name).name for name in names)
    for name in resolved:
        if resolved.count(name) > 1:
            raise TypeMismatchError(f"{what} has two columns {name!r}; rename or drop one of them")
    return resolved


def numbered(df: DataFrame) -> DataFrame:
    """Rename columns by position: ``mapInArrow`` parses names, and fails on dots and backticks."""
    return df.toDF(*(f"c{index}" for index in range(len(df.columns))))


def spark_type(kind: DataType) -> spark.DataType:
    """Return the Spark type for a column type."""
    from pyspark.sql import types as spark

    if kind.descriptor.element:
        return spark.ArrayType(spark_type(kind.descriptor.element))
    if kind.descriptor.spark == "TimeType":  # Spark disables it by default.
        return spark.StringType()
    if kind.precision:
        return spark.DecimalType(kind.precision, kind.scale)
    made: spark.DataType = getattr(spark, kind.descriptor.spark)()
    return made


def spark_schema(table: TableSchema, columns: Iterable[str] | None = None) -> spark.StructType:
    """Return the Spark schema of a table.

    Parameters
    ----------
    table : TableSchema
        The schema to convert.
    columns : iterable of str, optional
        The columns to include, in order; all by default.

    Raises
    ------
    UnknownColumnError
        If a column does not exist.
    """
    from pyspark.sql import types as spark

    names = table.column_names if columns is None else columns_of(table, columns)
    definitions = [table.column(name) for name in names]
    return spark.StructType(
        [spark.StructField(each.name, spark_type(each.type), each.nullable) for each in definitions]
    )


def is_untyped(kind: object) -> bool:
    """Return whether a Spark type is that of ``NULL``."""
    return type(kind).__name__ == "NullType"


def data_type(kind: spark.DataType, column: str) -> DataType:
    """Return the column type for a Spark type.

    Raises `TypeMismatchError`, suggesting an alternative, if the type is not supported.
    """
    name = type(kind).__name__
    if name == "DecimalType":
        precision, scale = int(kind.precision), int(kind.scale)  # type: ignore[attr-defined]
        if scale < 0:
            precision, scale = precision - scale, 0
        return DataType.decimal(min(precision, PRECISION_MAX), scale)
    element = getattr(kind, "elementType", None)
    if is_untyped(element):
        raise TypeMismatchError(
            f"column {column!r} is an array without an element type: cast it, as in "
            "array().cast('array<string>')"
        )
    if element is not None and _UNSUPPORTED_HINTS.get(type(element).__name__) != _NESTED:
        return array_type(data_type(element, column))
    if name in ("CharType", "VarcharType"):
        return DataType.STRING
    # Only a string with a non-default collation has another `simpleString`.
    if name == "StringType" and kind.simpleString() != "string":
        raise TypeMismatchError(
            f"column {column!r} is {kind.simpleString()}, but only the UTF8_BINARY collation is "
            "supported: cast it to string"
        )
    found = _TYPES.get(name)
    if found is None:
        hint = _UNSUPPORTED_HINTS.get(name, "is not supported: cast it to a supported type, such as string")
        raise TypeMismatchError(f"column {column!r}: {kind.simpleString()} {hint.format(column)}")
    return found


def table_schema(
    name: str,
    frame: Any,
    *,
    primary_key: str | Iterable[str] = (),
    partition_key: str | None = None,
    partition: Partition | Choice | None = None,
) -> TableSchema:
    """Derive a table schema from a Spark DataFrame, for use with ``store.create_table``.

    Parameters
    ----------
    name : str
        The table name.
    frame : DataFrame or StructType
        The source of column names and types. Columns outside the primary key are nullable.
    primary_key : str or iterable of str
        The primary key columns.
    partition_key : str, optional
        Defaults to the first primary key column. An empty string creates a table without keys.
    partition : HashPartition, RangePartition, str or callable, optional
        The partition function, or a partitioner's name, factory or `plugin`. Defaults to hashing.

    Raises
    ------
    TypeMismatchError
        If a column's type is not supported. The message suggests an alternative.
    SpecError
        If neither key is specified.
    UnknownColumnError
        If a key column does not exist.
    """
    fields = getattr(frame, "schema", frame).fields
    keys = (primary_key,) if isinstance(primary_key, str) else tuple(primary_key)
    if partition_key is None:
        if not keys:
            raise SpecError("a table needs a partition key: pass partition_key or primary_key")
        partition_key = keys[0]
    names = [field.name for field in fields]
    keys, partition_key = (
        tuple(resolve(key, names, name) for key in keys),
        partition_key and resolve(partition_key, names, name),
    )
    made = TableSchema(
        name,
        tuple(
            ColumnDef(field.name, data_type(field.dataType, field.name), field.name not in keys)
            for field in fields
        ),
        partition_key=partition_key,
        partition=select_partition(partition),
    ).keyed_by(keys)
    made.validate()
    return made


def fits(source: DataType, target: DataType) -> bool:
    """Return whether `target` can represent every value of `source` exactly."""
    if source is target:
        return True
    if source.descriptor.element and target.descriptor.element:
        return (
            fits(source.descriptor.element, target.descriptor.element) and source.descriptor.element.is_number
        )
    if target.is_decimal:
        return _fits_decimal(source, target.precision, target.scale)
    if source.is_exact and source.scale == 0:
        if target.is_integer:
            return _largest(source) <= _largest(target)
        if target.is_float:
            return _largest(source) <= 1 << (24 if target is DataType.FLOAT32 else 53)
    return (source, target) in ((DataType.FLOAT32, DataType.FLOAT64), (DataType.DATE, DataType.TIMESTAMP_NTZ))


def is_checked_by_value(source: DataType, target: DataType) -> bool:
    """Return whether `target` takes those values of `source` that it can represent exactly."""
    if source.descriptor.element and target.descriptor.element:
        return is_checked_by_value(source.descriptor.element, target.descriptor.element)
    if source is DataType.STRING:
        return _has_string_form(target)
    return all(each.is_exact or each.is_wide_decimal for each in (source, target))


def _has_string_form(kind: DataType) -> bool:
    """Return whether a type is also exchanged as strings, because Spark may be unable to hold its values."""
    return kind.is_packed or kind.descriptor.spark == "TimeType"


def _fits_decimal(source: DataType, precision: int, scale: int) -> bool:
    return (
        (source.is_exact or source.precision > 0)
        and source.scale <= scale
        and _largest(source) <= 10 ** (precision - scale)
    )


def _largest(kind: DataType) -> int:
    """Return the bound on the magnitude of an exact type's values."""
    if kind.precision:
        return int(10 ** (kind.precision - kind.scale))
    return 1 << (int(kind.value.removeprefix("int")) - 1)


def _is_readable_as(source: DataType, requested: spark.DataType) -> bool:
    from pyspark.sql import types as spark

    if isinstance(requested, spark.DecimalType):
        # A vardecimal has no bounds, so the read checks each value.
        return source is VARDECIMAL or _fits_decimal(source, requested.precision, requested.scale)
    if isinstance(requested, spark.ArrayType) and source.descriptor.element:
        return requested.containsNull and _is_readable_as(source.descriptor.element, requested.elementType)
    if _has_string_form(source):
        is_time = source.descriptor.spark == "TimeType" and requested.simpleString() == "time(6)"
        return is_time or requested in (spark.StringType(), spark_type(source))
    return any(requested == spark_type(kind) and fits(source, kind) for kind in DataType)


def check_read(requested: spark.StructType, table: TableSchema) -> tuple[str, ...]:
    """Check a read schema against the table, and return the table's names for its columns."""
    for field in requested.fields:
        definition = column_of(table, field.name)
        kind = spark_type(definition.type)
        if not _is_readable_as(definition.type, field.dataType):
            raise TypeMismatchError(
                f"column {field.name!r} of table {table.name!r} is {kind.simpleString()}, but the read "
                f"schema declares {field.dataType.simpleString()}: read it with the table's type and "
                "cast it in Spark; if the table was altered, create the frame or declare the table again"
            )
        if definition.nullable and not field.nullable:
            # Spark would optimize NULL tests away and return wrong rows.
            raise TypeMismatchError(
                f"column {field.name!r} of table {table.name!r} is nullable: remove NOT NULL from the "
                "read schema"
            )
    return columns_of(table, requested.fieldNames(), "the read schema")


def check_write(
    frame: spark.StructType, table: TableSchema, write: str, columns: tuple[str, ...] | None
) -> tuple[str, ...]:
    """Check a DataFrame's schema against the table, which Spark does not do; return the columns to write.

    The DataFrame must have exactly `columns`. If that is None, ``delete`` expects the primary key, ``update``
    the key and at least one other column, and the other kinds of `write` all columns, except that those with
    a default or an identity are optional.

    Raises
    ------
    UnknownColumnError
        If the table lacks a column.
    TypeMismatchError
        If a column is missing, unused, duplicated or of an incompatible type.
    """
    names = columns_of(table, frame.fieldNames(), "the DataFrame")
    keys = table.declared_key
    optional = {each.name for each in table.columns if each.default or each.identity or each.generated}
    if write in ("upsert", "update", "delete") and not table.declared_key:
        raise TypeMismatchError(
            f"table {table.name!r} has no primary key, which {write} requires; use insert or overwrite"
        )
    if columns is not None:
        wanted = columns_of(table, columns)
    elif write == "delete":
        wanted = keys
    elif write == "update":
        wanted = tuple(name for name in table.column_names if name in names or name in keys)
    else:
        wanted = tuple(name for name in table.column_names if name in names or name not in optional)
    required = set(table.required_keys)
    if write in ("insert", "overwrite"):
        required = (required | {each.name for each in table.columns if not each.nullable}) - optional
    for name in table.column_names:
        if name in required and name not in wanted:
            raise TypeMismatchError(
                f"column {name!r} of table {table.name!r} is required to {write} rows: add it to the "
                "option columns"
            )
    _check_names(names, wanted, table, write)
    if write == "update" and set(wanted) == set(keys):
        raise TypeMismatchError(
            f"the DataFrame has only the key columns of table {table.name!r}, so there is nothing to "
            "update; add the columns to change"
        )
    for field in frame.fields:
        definition = column_of(table, field.name)
        if is_untyped(field.dataType) and (definition.nullable or definition.identity):
            continue
        if definition.type.descriptor.element and is_untyped(getattr(field.dataType, "elementType", None)):
            continue  # array() or array(NULL).
        if type(field.dataType).__name__ in _DOCUMENTS and definition.string_type.name in ("json", "jsonb"):
            _check_document(field.dataType, field.name)
            continue
        kind = data_type(field.dataType, field.name)
        target = definition.type
        if not (fits(kind, target) or is_checked_by_value(kind, target)):
            expected = spark_type(definition.type).simpleString()
            raise TypeMismatchError(
                f"DataFrame column {field.name!r} is {field.dataType.simpleString()}, but table "
                f"{table.name!r} expects {expected}: cast it, as in col({field.name!r}).cast({expected!r})"
            )
    return tuple(name for name in table.column_names if name in wanted)


def _check_document(kind: spark.DataType, column: str) -> None:
    """Refuse the nested types whose Arrow form is an encoding, which JSON would show instead of the value."""
    from pyspark.sql import types as spark

    if isinstance(kind, spark.StructType):
        for field in kind.fields:
            _check_document(field.dataType, column)
    elif isinstance(kind, spark.MapType):
        _check_document(kind.keyType, column)
        _check_document(kind.valueType, column)
    elif isinstance(kind, spark.ArrayType):
        _check_document(kind.elementType, column)
    elif isinstance(kind, spark.UserDefinedType):
        _check_document(kind.sqlType(), column)
    elif type(kind).__name__ not in (*_TYPES, "DecimalType", "CharType", "VarcharType", "NullType"):
        raise TypeMismatchError(
            f"column {column!r} contains a value of type {kind.simpleString()}, which cannot be stored in a "
            f"document: convert the column, as in to_json({column!r})"
        )


def _check_names(names: tuple[str, ...], wanted: tuple[str, ...], table: TableSchema, write: str) -> None:
    for name in names:
        if name not in wanted:
            raise TypeMismatchError(f"DataFrame column {name!r} is not used by this {write}: drop it")
    for name in wanted:
        if name not in names:
            raise TypeMismatchError(
                f"the DataFrame is missing column {name!r} of table {table.name!r}; add it, or list "
                "the columns to write in the option columns"
            )
