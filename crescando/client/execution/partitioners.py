"""Wait for the check of a table's partitioner plug-in against its rows; see `backend.partitioners`."""

from __future__ import annotations

from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Steps, wait
from crescando.errors import DeadlineError
from crescando.schema import TableSchema


def require_partitioner(dispatcher: Dispatcher, schema: TableSchema, *, is_fresh: bool) -> None:
    """Block on `Backend.check_partitioner`, and raise its error."""

    def steps() -> Steps[None]:
        yield (checked := dispatcher.root.backend.check_partitioner(schema, is_fresh=is_fresh))
        checked.result()

    try:
        wait(steps(), dispatcher.timeout_s, what=f"the check of the partitioner of table {schema.name!r}")
    except DeadlineError as error:
        error.applied = "no"
        raise
