"""The twins of ``to_char`` and ``to_number``, ``localized_NAME``, whose last argument is a `Formats`."""

from dataclasses import replace
from typing import Any

from crescando.catalog.datatypes.formats import formats_of
from crescando.catalog.datatypes.registry import DataError
from crescando.compute.expressions.values import Value
from crescando.compute.functions import number_formats, timestamps  # noqa: F401 - they define the originals
from crescando.compute.functions.registry import FUNCTIONS, Function, Signature, register
from crescando.compute.functions.vectors import constant_of
from crescando.schema import DataType

OF_NUMBERS = ("to_number", *(f"{kind}_to_char" for kind in ("numeric", "int4", "int8", "float4", "float8")))
OF_TIMES = ("format_timestamp", "format_instant")


def _localized(own: Function) -> Function:
    def scalar(*arguments: Any) -> Any:
        return own.scalar(*arguments[:-1], formats=formats_of(arguments[-1]))

    def vector(*values: Value) -> Any:
        if own.vector is None or (written := constant_of(values[-1])) is None:
            return None
        try:
            return own.vector(*values[:-1], formats=formats_of(written))
        except DataError:
            return None

    return replace(
        own,
        operator=f"localized_{own.operator}",
        signatures=[Signature((*kinds, DataType.STRING), result) for kinds, result in own.signatures],
        overloads=(),
        scalar=scalar,
        vector=vector if own.vector and own.operator in OF_NUMBERS else None,
    )


register("formatting", *(_localized(FUNCTIONS[op]) for op in (*OF_NUMBERS, *OF_TIMES)))
