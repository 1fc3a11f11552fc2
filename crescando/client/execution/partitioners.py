"""Wait for the check of a table's partitioner plug-in against its rows; see `backend.partitioners`."""

from collections.abc import Mapping

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.execution.merge import merged_groups
from crescando.client.futures.pending import Pending
from crescando.client.futures.waiting import Steps, wait
from crescando.compute.statement.shape import Aggregate, Apply, ColumnRef, Kind, Parameter, Scalar, Shape
from crescando.errors import DeadlineError, PluginError
from crescando.expressions.parameters import literal_type
from crescando.roles.protocol.requests import Request, SchemaChanged
from crescando.schema import DataType, TableSchema
from crescando.types import FULL_RING

_KEYS_PER_READ = 16_384


def require_partitioner(dispatcher: Dispatcher, schema: TableSchema, *, is_fresh: bool) -> None:
    """Block on `Partitioners.check`, and raise its error."""

    def steps() -> Steps[None]:
        yield (checked := dispatcher.root.backend.partitioners.check(schema, is_fresh=is_fresh))
        checked.result()

    try:
        wait(steps(), dispatcher.timeout_s, what=f"the check of the partitioner of table {schema.name!r}")
    except DeadlineError as error:
        error.applied = "no"
        raise


def require_unstored(dispatcher: Dispatcher, table: int, rejected: Mapping[Scalar, str]) -> Steps[None]:
    """Raise `PluginError` if a row has a key that the partitioner has `rejected`, with that message."""
    keys = list(rejected)
    while keys and (schema := next((x for x in dispatcher.catalog().values() if x.id == table), None)):
        sent = Pending()
        dispatcher.backend.submit_batch([_stored_keys(schema, tuple(keys[-_KEYS_PER_READ:]))], [sent])
        yield sent
        if isinstance(sent.exception(), SchemaChanged):
            yield (refreshed := dispatcher.backend.catalog.refresh())
            refreshed.result()
        elif stored := merged_groups(sent.result())[0].to_list():
            raise PluginError(f"a key of table {schema.name!r} cannot be located: {rejected[stored[0]]}")
        else:
            del keys[-_KEYS_PER_READ:]


def _stored_keys(schema: TableSchema, keys: tuple[Scalar, ...]) -> Request:
    """Return a read that searches the whole ring for some partition keys."""
    column = schema.column(schema.partition_key)
    key = ColumnRef(column.id, column.type)
    where = Apply("in", (key, Parameter(0, literal_type(column.type), many=True)), DataType.BOOL)
    count = Aggregate("count", None, "n")
    shape = Shape(Kind.READ, schema.id, schema.version, where=where, group_by=(key,), aggregates=(count,))
    return Request(shape, (keys,), (FULL_RING,), schema=schema)
