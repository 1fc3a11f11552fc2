"""SET CONSTRAINTS: finds the constraints that the statement names, and switches their mode."""

from collections.abc import Callable
from typing import TYPE_CHECKING

from crescando.catalog.constraints import Check
from crescando.client.execution.dispatcher import Catalog
from crescando.client.futures.waiting import Steps, wait
from crescando.errors import StatementError
from crescando.query.execute.running import StatementRun
from crescando.sql.clock import CLOCK
from crescando.sql.parser.control import ConstraintRef, Control
from crescando.sql.search_path import SearchPath

if TYPE_CHECKING:
    from crescando.client.transactions.buffer.deferral import ConstraintName
    from crescando.client.transactions.dispatcher import TransactionDispatcher


def set_constraints(transaction: TransactionDispatcher, control: Control) -> Callable[[StatementRun], None]:
    """Return the function that executes the statement, with the current search path."""
    path = CLOCK.get().path

    def steps() -> Steps[list[None]]:
        names = None
        if control.constraints:
            catalog = yield from transaction.refreshed_catalog()
            names = [x for each in control.constraints for x in _found(each, control.defers, catalog, path)]
        yield from transaction.enforcement.switch(names, control.defers)
        return [None]

    def execute(run: StatementRun) -> None:
        flight = run.track(transaction.run_in_order(steps()))
        try:
            wait(flight.outcome_steps(), run.left_s, what="SET CONSTRAINTS", flush=transaction.backend.flush)
        finally:
            flight.cancel()

    return execute


def _found(
    ref: ConstraintRef, defers: bool | None, catalog: Catalog, path: SearchPath
) -> list[ConstraintName]:
    """Return the constraints with a name, in the first schema that has any."""
    searched = [path.namespace(ref.schema)] if ref.schema else path.listed(implicit=True)
    if ref.schema and not path.has(searched[0], catalog):
        raise StatementError(f'schema "{ref.schema}" does not exist', sqlstate="3F000")
    for namespace in searched:
        found: dict[ConstraintName, bool] = {}
        for table in (each for each in catalog.values() if each.namespace == namespace):
            own = {table.key_name: False}
            own |= {x.name: not isinstance(x, Check) and x.is_deferrable for x in table.constraints}
            found |= {(table.name, name): x for name, x in own.items() if name == ref.name}
        if defers and not all(found.values()):
            raise StatementError(f'constraint "{ref.name}" is not deferrable', sqlstate="42809")
        if found:
            return list(found)
    raise StatementError(f'constraint "{ref.name}" does not exist', sqlstate="42704")
