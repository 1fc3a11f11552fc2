"""Convert results to exactly the Arrow types that Spark expects."""

from collections.abc import Iterable, Iterator
from inspect import signature
from typing import TYPE_CHECKING, Any

from crescando.client.data.arrow_results import result_array
from crescando.client.data.arrow_stored import dictionary_parts
from crescando.errors import TypeMismatchError

if TYPE_CHECKING:
    from pyspark.sql.types import StructType

    from crescando.client.data.answer import Answer

BATCH_ROWS = 1 << 13
"""The size of the batches in which rows reach Spark. Larger ones burden the JVM's garbage collector."""


def answer_batches(answer: Answer, schema: Any) -> Iterator[Any]:
    """Yield a result as record batches with a pyarrow schema, converting one at a time."""
    for start in range(0, len(answer), BATCH_ROWS):
        yield from arrow_rows(answer.slice(start, start + BATCH_ROWS)._columns, schema).to_batches()


def arrow_rows(columns: Iterable[Any], fields: Iterable[Any]) -> Any:
    """Return the columns of a result as a pyarrow Table with the given fields."""
    import pyarrow as pa

    def converted(column: Any, field: Any) -> Any:
        if column.type.is_textual and not column.type.is_packed and 0 < len(column.strings) < len(column):
            # Arrow repeats strings much faster than NumPy, and a worker loads no compiled kernels.
            entries, indices = dictionary_parts(pa, column)
            return converted(entries, field).take(indices)
        wanted = {
            column.type: field.type,
            column.type.descriptor.element: getattr(field.type, "value_type", None),
        }
        array = result_array(field.name, column, lambda kind: wanted[kind] == pa.string())
        try:
            return array.cast(field.type)
        except pa.ArrowInvalid as error:
            problem = (
                f"a value does not fit {field.type} exactly; declare more digits, or read it as a string"
            )
            raise TypeMismatchError.of_value(field.name, None, problem, "22003") from error

    schema = pa.schema(fields)
    return pa.Table.from_arrays(list(map(converted, columns, schema)), schema=schema)


def arrow_schema(schema: StructType) -> Any:
    """Return the Arrow schema that Spark expects for a Spark schema."""
    from pyspark.sql.pandas.types import to_arrow_schema

    # Older Spark versions have no such parameter and always use UTC.
    zone: dict[str, Any] = {"timezone": "UTC"} if "timezone" in signature(to_arrow_schema).parameters else {}
    return to_arrow_schema(schema, **zone)
