"""Booleans, integers, decimals and floats."""

from decimal import Context, Decimal
from operator import methodcaller

from crescando.catalog.datatypes.registry import DIGITS_MAX, Descriptor, PostgresType, register

EXACT = Context(prec=28)
"""A private context, because the application may have changed the thread's decimal precision."""

_BOOL = PostgresType("bool", 16, 1000, 1, "bool", "boolean", "boolean")
_INT2 = PostgresType("int2", 21, 1005, 2, "number", "smallint", "smallint")
_INT4 = PostgresType("int4", 23, 1007, 4, "number", "integer", "integer int")
_INT8 = PostgresType("int8", 20, 1016, 8, "number", "bigint", "bigint")
NUMERIC = PostgresType("numeric", 1700, 1231, -1, "number", "numeric", "decimal dec")
_FLOAT4 = PostgresType("float4", 700, 1021, 4, "number", "real", "real")
_FLOAT8 = PostgresType("float8", 701, 1022, 8, "number", "double precision", "double float")


# fmt: off
def _number(name: str, sample: float, postgres: PostgresType, spark: str, spellings: str) -> Descriptor:
    return Descriptor(
        name, type(sample), name, sample, [postgres], arrow=methodcaller(name), spark=spark,
        duckdb=spellings.split()[0].upper(), spellings=spellings,
        family="float" if isinstance(sample, float) else "integer",
    )


def _decimal(precision: int, scale: int) -> Descriptor:
    name, most = f"decimal({precision},{scale})", 10**precision - 1
    return Descriptor(
        name, int, "int32" if precision <= 9 else "int64", Decimal(1).scaleb(-scale, EXACT), [NUMERIC],
        arrow=lambda pa: pa.decimal128(precision, scale), duckdb=name.upper(), spark="DecimalType",
        spellings="decimal numeric dec", family="decimal", digits=(precision, scale), bounds=(-most, most),
        to_python=lambda units: Decimal(units).scaleb(-scale, EXACT),
    )


register(
    Descriptor(
        "bool", bool, "bool", True, [_BOOL],
        arrow=lambda pa: pa.bool_(), duckdb="BOOLEAN", spark="BooleanType", spellings="boolean",
    ),
    _number("int8", 1, _INT2, "ByteType", "tinyint"),
    _number("int16", 1, _INT2, "ShortType", "smallint int2"),
    _number("int32", 1, _INT4, "IntegerType", "integer int int4 mediumint"),
    _number("int64", 1, _INT8, "LongType", "bigint"),
    *(_decimal(precision, scale) for precision in range(1, DIGITS_MAX + 1) for scale in range(precision + 1)),
    _number("float32", 1.0, _FLOAT4, "FloatType", "real float4"),
    _number("float64", 1.0, _FLOAT8, "DoubleType", "double float float8"),
)
# fmt: on
