"""Runs compiled queries in the process's DuckDB instance, which has no file or network access.

A query sees only its extracts, the rows fetched from storage, as Arrow tables. Operators that DuckDB lacks
are Python functions that call the engine's evaluator (`terms.Callback`).
"""

import inspect
import os
import re
import threading
from contextlib import suppress
from functools import partial
from typing import Any, NamedTuple

from crescando.client.data.answer import Answer
from crescando.client.futures.promise import fork_safe_lock
from crescando.client.memory.guard import ClientGuard
from crescando.client.memory.pool import POOL, PoolReservation, revocation
from crescando.common.cgroups import usable_cores
from crescando.common.clock import time
from crescando.compute.functions.plugins import is_plugin
from crescando.compute.guard import claim_whole
from crescando.compute.statement.functions import Cause
from crescando.compute.statement.row_errors import read_failed
from crescando.compute.statement.shape import Column, column_bytes
from crescando.errors import CrescandoError, ReadCancelledError, ReadFailedError, StatementError
from crescando.expressions.values.columns import null_column
from crescando.query.execute.analytic import (
    lists,
    long_values,
    measuring,
    memory_limit,
    partition_sizes,
    routines,
)
from crescando.query.execute.analytic.admission import RunningQueries
from crescando.query.execute.analytic.callbacks import Caller
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic.compiler import CompiledQuery
from crescando.query.execute.analytic.connections import ConnectionPool, reuse_key
from crescando.query.execute.analytic.exchange import column_of, table_of
from crescando.query.execute.analytic.extracts import Pages
from crescando.query.execute.analytic.sums import HELPERS
from crescando.query.execute.analytic.terms import Callback, sql_type
from crescando.query.execute.analytic.threads import THREADS
from crescando.types import Position

_CONFIG: dict[str, Any] = {
    "enable_external_access": False,
    "autoinstall_known_extensions": False,
    "autoload_known_extensions": False,
    "allow_community_extensions": False,
    "allow_persistent_secrets": False,
    "python_enable_replacements": False,
    "temp_directory": "",
    "ieee_floating_point_ops": False,  # Makes division by zero an error for floats too.
    "arrow_large_buffer_size": True,
}

_FRAGILE_OPTIMIZERS = ("projection_pullup", "join_elimination", "distinct_aggregate_rewrite", "deliminator")
"""These can produce an invalid plan for a correlated subquery, which DuckDB reports as an internal error."""

_INPUT_FACTOR = 3
"""A query reserves this many times the size of its inputs, since DuckDB cannot report what it will need."""

_VECTORS = 2
"""The vectors of strings that a thread typically holds at once: an argument and a result."""

_RESULT_COPIES = 2
"""Converting a result joins its batches, and then copies the strings."""

_BATCH_ROWS = 1 << 14

_COLUMN = re.compile(r'\b(?:r\d+"?\."?)?c(\d+)\b')

_INTERRUPT_S = 0.005
_STOP_S = 2.0
"""How long cancellation waits for DuckDB to stop."""

_CALLBACK_ERROR = re.compile(r"[\w ]+ Error: Python exception [\w ]+: ReadFailedError: (.*) in (\S+)")
_MESSAGES = (
    (f"Invalid Input Error: ({Cause.FLOAT_RANGE.message})", "22003", r"\1"),
    (f"Conversion Error: Could not convert string '({Cause.FLOAT_RANGE.message})' to FLOAT", "22003", r"\1"),
    (r"(?i)[\w ]+ Error: division by zero", "22012", "division by zero"),
    (r"Conversion Error: (Could not convert string.*?)( when casting from source.*)?$", "22P02", r"\1"),
    (r"(Out of Range|Conversion) Error: (.*?)( when casting from source.*)?$", "22003", r"overflow: \2"),
    (
        r"[\w ]+ Error: More than one row returned",
        "21000",
        "a subquery used as a value returned more than one row",
    ),
    (
        r"Invalid Input Error: ((?:missing|invalid|unexpected|bad|no argument|trailing) .*)",
        "2201B",
        r"invalid or unsupported regular expression: \1",
    ),
    (r"[\w ]+ Error: interval cannot be 0", "22023", "step size cannot equal zero"),
    (r"Binder Error: (Nested )?UNNEST", "0A000", "a set-returning function is not supported in this place"),
    (r"Binder Error: ((window function calls|[\w ]+ clause cannot contain window) .*)", "42P20", r"\1"),
    (r"Binder Error: ([^']*(GROUP BY|aggregate function calls|contain aggregates).*)", "42803", r"\1"),
    (r"Binder Error: (aggregate functions are not allowed .*)", "42803", r"\1"),
    (r"\w+ Error: ((RANGE frames must|window functions are not allowed) .*)", "42P20", r"\1"),
    (r"Binder Error: (The combining JOIN type must .*)", "42P10", r"\1"),
    (r"(.*? Error: )?(.*)", None, r"\2"),
)
"""DuckDB's errors have no codes. The first match gives one, and drops hints at unavailable settings.

Each pattern matches from the start of the message and not past a quote, so that no value can select it.
"""

_lock = fork_safe_lock()
_instances: dict[int, Database] = {}
"""By process id: a forked child must neither use nor destroy an instance whose threads it lacks."""


class _Inputs(NamedTuple):
    """The rows of a query, the bytes of its `long_values.longest_value`, and the memory that follows."""

    tables: list[Pages]
    longest: int
    reserved_bytes: int
    vector_bytes: int


def database() -> Database:
    """Return the instance; raise `StatementError` if DuckDB is not installed."""
    with _lock:
        if os.getpid() not in _instances:
            _instances[os.getpid()] = Database()
        return _instances[os.getpid()]


def installed_database() -> Database:
    """Like `database`, outside the worker of a query."""
    return _instances.get(os.getpid()) or THREADS.call(database)


def check_program(program: CompiledQuery) -> None:
    """Call `Database.check` outside the worker of a query."""
    THREADS.call(lambda: database().check(program))


class Database:
    """An empty in-memory database. Each running query has its own connection, which holds its inputs."""

    def __init__(self, *, is_fallback: bool = False, n_threads: int = 0) -> None:
        needed = "joins, subqueries, window functions and similar queries need DuckDB 2.0 or newer"
        fix = "run: pip install 'duckdb>=2.0.1'"
        try:
            import duckdb
        except ImportError:
            raise StatementError(f"{needed}, which is not installed; {fix}", sqlstate="0A000") from None
        if int(duckdb.__version__.split(".")[0]) < 2:  # Division by zero must be an error.
            raise StatementError(f"{needed}, not {duckdb.__version__}; {fix}", sqlstate="0A000")
        self._duckdb, self._is_fallback = duckdb, is_fallback
        self._callbacks: set[Callback] = set()
        self.root: Any = duckdb.connect(
            config=_CONFIG | {"threads": n_threads or usable_cores()} | memory_limit.configured()
        )
        self._admission, self._connections = RunningQueries(), ConnectionPool(self.root, _lock)
        self._limit = memory_limit.MemoryLimit(self.root, duckdb.Error)
        for name, helper in HELPERS.items():
            *arguments, result = map(self.root.sqltype, (*helper.arguments, helper.result))
            options: dict[str, Any] = {"type": "arrow", "null_handling": helper.null_handling}
            self.root.create_function(name, helper.body, [*arguments], result, **options)
        *arguments, result = map(self.root.sqltype, ("BIGINT", "BIGINT", "VARCHAR[]", "VARCHAR"))
        for is_volatile, name in routines.NAMES.items():
            options = {"null_handling": "special", "side_effects": is_volatile}
            self.root.create_function(name, _call_routine, [*arguments], result, **options)
        *arguments, result = map(self.root.sqltype, ("BIGINT", "BIGINT", "UBIGINT", "BOOLEAN"))
        for name in measuring.NAMES:
            options = {"type": "arrow", "side_effects": name == measuring.CLAIM_EACH}
            self.root.create_function(name, _claim_strings, [*arguments], result, **options)
        *arguments, result = map(self.root.sqltype, ("BIGINT", "BIGINT", "UBIGINT", "BIGINT", "BOOLEAN"))
        options = {"type": "arrow"}
        self.root.create_function(partition_sizes.CLAIM, _claim_partitions, [*arguments], result, **options)
        if is_fallback:
            known = self.root.execute("SELECT name FROM duckdb_optimizers()").fetchall()
            names = ",".join(name for (name,) in known if name in _FRAGILE_OPTIMIZERS)
            self.root.execute(f"SET disabled_optimizers = '{names}'")
        # With a short input, DuckDB would search by only one bound of a range, and test half of all pairs.
        self.root.execute("SET GLOBAL merge_join_threshold = 0")
        self.root.execute("SET disabled_filesystems = 'LocalFileSystem'; SET lock_configuration = true")

    def run(self, program: CompiledQuery, tables: list[Pages], cancellation: Cancellation) -> list[Column]:
        """Run a query over the pages of its extracts and return the result columns."""
        try:
            return self._run(program, tables, cancellation)
        except ReadFailedError as error:
            if not (program.is_repeatable and str(error.__cause__).startswith("INTERNAL")):
                raise
        # Optimizers can be disabled only for a whole instance.
        return Database(is_fallback=True)._run(program, tables, cancellation)

    def _run(self, program: CompiledQuery, tables: list[Pages], cancellation: Cancellation) -> list[Column]:
        is_exempt = bool(program.bindings.routines or program.session)
        n_bytes = sum([column_bytes(x) for pages in tables for page in pages for x in page._columns])
        n_bytes *= 0 if is_exempt else _INPUT_FACTOR
        longest = long_values.longest_value(tables, program.parameters.values())
        if longest or program.builds_long_strings:
            program = program._replace(
                sql=measuring.measured(program.marked_sql, [x.type for x in program.fields])
            )
        inputs = _Inputs(tables, longest, n_bytes, _VECTORS * long_values.VECTOR_ROWS * longest)
        is_tight = bool(longest) and 2 * usable_cores() * inputs.vector_bytes > POOL.available_bytes()
        with POOL.admitted(n_bytes, cancellation.check, is_alone=is_tight and not is_exempt) as reservation:
            instance = self
            if is_tight:  # Each thread would have vectors of its own.
                reservation.set_aside(inputs.vector_bytes, cancellation.check)
                instance = Database(is_fallback=self._is_fallback, n_threads=1)
            return instance._admission.run(
                partial(instance._watched, program, inputs, cancellation, reservation),
                cancellation,
                is_repeatable=program.is_repeatable,
                is_exempt=is_exempt,
            )

    def _watched(
        self,
        program: CompiledQuery,
        inputs: _Inputs,
        cancellation: Cancellation,
        reservation: PoolReservation,
    ) -> list[Column]:
        """Make one attempt, which the pool's backstop can interrupt."""
        attempt = Cancellation()
        guard = ClientGuard(attempt.check, reservation)

        def columns() -> list[Column]:
            result = self._execute(program, inputs, attempt, guard)
            return list(map(column_of, result.columns, (field.type for field in program.fields)))

        try:
            with cancellation.calling(attempt.cancel), reservation.watched(attempt.cancel):
                return guard.run(columns)
        except ReadCancelledError:
            cancellation.check()
            if attempt.is_cancelled:
                raise revocation() from None
            raise

    def _execute(
        self, program: CompiledQuery, inputs: _Inputs, cancellation: Cancellation, guard: ClientGuard
    ) -> Any:
        if self._admission.has_one:
            self._limit.fit(inputs.reserved_bytes, inputs.vector_bytes)
        with _lock:
            for callback in program.bindings.callbacks - self._callbacks:
                self._register(callback)
        tables = []
        for names, pages in zip(program.inputs, inputs.tables, strict=True):
            cancellation.check()
            table = table_of(names, pages)
            tables.append(long_values.in_small_batches(table, inputs.longest) if inputs.longest else table)
        n_rows = long_values.batch_rows(inputs.longest) if inputs.longest else _BATCH_ROWS
        has_fragments = len(program.inputs) > len(program.extracts)
        key = reuse_key(program.sql, tables) if has_fragments else None
        with self._connections.connection(program, key) as connection:
            ended, caller = threading.Event(), Caller(guard)
            ended.set()
            with (
                cancellation.calling(partial(_interrupt, connection.cursor, ended)),
                caller.at(connection.number),
            ):
                try:
                    ended.clear()
                    cancellation.check()
                    relation = connection.relation(tables, program.parameters)
                    if partition_sizes.CLAIM in program.sql:
                        caller.has_windows = "window" in relation.explain().lower()
                    result = self._fetch(relation, n_rows)
                except (self._duckdb.Error, OSError) as error:  # Arrow's reader raises the latter.
                    cancellation.check()
                    raise caller.refusal or self._translated(error, program) from error
                finally:
                    ended.set()
            cancellation.check()  # A late interrupt must not reach the connection's next query.
            return result

    def _fetch(self, relation: Any, n_rows: int) -> Any:
        """Return a result as an Arrow table, whose size DuckDB's own limit does not cover."""
        import pyarrow as pa

        batches, size = [], 0
        try:
            with relation.to_arrow_reader(n_rows) as reader:
                for batch in reader:
                    batches.append(batch)
                    size += batch.get_total_buffer_size()
                    if size > self._limit.n_bytes:
                        raise self._limit.exceeded()
                    claim_whole(_RESULT_COPIES * size)
                return pa.Table.from_batches(batches, reader.schema)
        finally:  # A traceback would keep them.
            batches.clear()

    def check(self, program: CompiledQuery) -> None:
        """Raise the errors that DuckDB finds before it evaluates any row."""
        tables = [
            [Answer.of(Position(0), x.columns, [null_column(x.schema.column(c), 0) for c in x.columns])]
            for x in program.extracts
        ]
        sql = f"SELECT * FROM ({program.sql}) LIMIT 0"
        self.run(program._replace(sql=sql, marked_sql=sql), tables, Cancellation())

    def _register(self, callback: Callback) -> None:
        def function(numbers: Any, *arrays: Any) -> Any:
            return Caller.of(numbers[0].as_py()).evaluate(callback, arrays)

        # DuckDB takes the number of arguments from the signature.
        function.__signature__ = inspect.Signature(  # type: ignore[attr-defined]
            [
                inspect.Parameter(f"a{n}", inspect.Parameter.POSITIONAL_ONLY)
                for n in range(1 + len(callback.arguments))
            ]
        )
        *arguments, result = (
            self.root.sqltype(sql_type(each)) for each in (*callback.arguments, callback.result)
        )
        if callback.op == lists.TO_LIST:
            result = self.root.list_type(result)
        elif callback.op in lists.OPERATORS:
            arguments = list(map(self.root.list_type, arguments))
        arguments.insert(0, self.root.sqltype("BIGINT"))
        self.root.create_function(
            callback.name, function, arguments, result, type="arrow", null_handling="special"
        )
        self._callbacks.add(callback)

    def _translated(self, error: Exception, program: CompiledQuery) -> CrescandoError:
        duckdb, line = self._duckdb, str(error).partition("\n")[0]
        if line.startswith("Out of Memory"):
            return self._limit.exceeded()
        # DuckDB's own exit handler interrupts the queries that are still running.
        if isinstance(error, duckdb.InterruptException) or line.startswith("INTERRUPT"):
            return ReadCancelledError("the query was cancelled")
        for call in program.bindings.routines.values():
            if call.failure and f"routine {id(call)} failed" in line:
                return call.failure
        if found := _CALLBACK_ERROR.match(line):
            # The message of a plug-in's failure names the function already.
            return read_failed(found[1], "" if is_plugin(found[2]) else f" in {found[2]}")
        sqlstate, message = next(
            (code, found.expand(new)) for old, code, new in _MESSAGES if (found := re.match(old, line))
        )
        if isinstance(error, (duckdb.BinderException, duckdb.ParserException, duckdb.NotSupportedError)):
            message = _COLUMN.sub(lambda found: program.names[int(found[1])], message)
            return StatementError(message, sqlstate=sqlstate)
        if line.startswith(("FATAL", "INTERNAL")):
            _instances.pop(os.getpid(), None)  # DuckDB may have invalidated the instance.
        return ReadFailedError(message, sqlstate=sqlstate)


def _claim_strings(connections: Any, lengths: Any, _other_operands: Any) -> Any:
    import pyarrow as pa

    if len(lengths):
        Caller.of(connections[0].as_py()).claim(_RESULT_COPIES * int(lengths.to_numpy().sum()))
    return pa.repeat(True, len(lengths))


def _claim_partitions(connections: Any, windows: Any, hashes: Any, sizes: Any) -> Any:
    import pyarrow as pa

    if len(sizes):
        Caller.of(connections[0].as_py()).claim_partitions(windows[0].as_py(), hashes, sizes)
    return pa.repeat(True, len(sizes))


def _call_routine(connection: int, key: int, arguments: list[str | None]) -> str | None:
    Caller.of(connection).check()
    return routines.dispatch(key, arguments)


def _interrupt(connection: Any, ended: threading.Event) -> None:
    """Interrupt repeatedly, because DuckDB ignores an interrupt that precedes the start of a query."""
    import duckdb

    end_s = time.monotonic() + _STOP_S
    with suppress(duckdb.ConnectionException):
        while not ended.is_set() and time.monotonic() < end_s:
            connection.interrupt()
            ended.wait(_INTERRUPT_S)
