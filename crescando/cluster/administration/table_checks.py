"""Complete a comparison of replicas: report the tables that it has missed, and search for duplicate keys."""

from collections.abc import Collection
from contextlib import suppress
from dataclasses import replace

from crescando.client.bulk.pin import pin
from crescando.client.execution.dispatcher import Dispatcher
from crescando.client.futures.waiting import Deadline, result_steps, wait
from crescando.client.table import Table
from crescando.cluster.administration.duplicates import duplicate_keys
from crescando.cluster.administration.verification import TableDifference, Verification, verification_of
from crescando.common.scopes import covers
from crescando.compute.statement.ranges import ranges_of_table
from crescando.errors import CrescandoError, UnknownTableError
from crescando.routing.comparison import Difference
from crescando.routing.store import StoreConfig
from crescando.schema import CustomPartition, TableSchema


def verified(
    config: StoreConfig, dispatcher: Dispatcher, deadline: Deadline, withheld: Collection[Difference] = ()
) -> Verification:
    """Return the whole result of ``verify``, given a Config that has the verdict."""
    result, verdict = verification_of(config, withheld), config.membership.comparison.verdict
    for table in (each for each in config.tables if not (each.view or each.is_hidden)):
        if not verdict.ranges:
            problem = "was not compared: that needs an engine with the migration capability"
            result = _with_omission(result, table, problem)
            with suppress(CrescandoError):
                result = replace(result, unchecked_rows=result.unchecked_rows + _count(dispatcher, table))
        elif not covers(verdict.ranges, ranges_of_table(table)):
            result = _with_omission(
                result, table, "was not compared fully: replicas left meanwhile; verify again"
            )
        if isinstance(table.partition, CustomPartition) and table.declared_key:
            result = _with_duplicates(result, dispatcher, table, deadline)
    return result


def _count(dispatcher: Dispatcher, table: TableSchema) -> int:
    wait(result_steps(dispatcher.backend.catalog.refresh()), dispatcher.timeout_s, what="the catalog request")
    return Table(dispatcher, table.name).count()


def _with_duplicates(
    result: Verification, dispatcher: Dispatcher, table: TableSchema, deadline: Deadline
) -> Verification:
    try:
        with pin(dispatcher, [table.name], None, None) as pinned:
            n_keys, key = duplicate_keys(pinned, table.name, deadline)
    except UnknownTableError:
        return result
    except CrescandoError as error:
        return _with_omission(result, table, f"was not searched for duplicate keys: {error}")
    if not n_keys:
        return result
    example = f"({', '.join(table.declared_key)})=({', '.join(map(str, key)):.200})"
    return replace(
        result, differences=(*result.differences, TableDifference(table.name, (), False, n_keys, example))
    )


def _with_omission(result: Verification, table: TableSchema, problem: str) -> Verification:
    return replace(result, omissions=(*result.omissions, f"table {table.name!r} {problem}"))
