"""Plans INSERT. All rows take effect at one log position: as one request, a bulk load or a merge."""

from collections.abc import Iterator, Sequence
from dataclasses import replace
from functools import partial
from typing import Any

import msgspec
import numpy as np

from crescando.catalog.constraints import Unique
from crescando.client.bulk.rows import Rows
from crescando.client.bulk.tickets import LoadRuleName, LoadWriteName
from crescando.client.data.answer import Answer
from crescando.client.data.intake import TypedRows, fillable
from crescando.client.data.sources import is_generated
from crescando.client.execution.answer_stream import AnswerStream
from crescando.client.execution.batches import combine_writes
from crescando.client.execution.clauses import BoundTerms
from crescando.client.execution.defaults import (
    default_expression,
    needs_sequence,
    sequence_defaults,
    supplied_error,
    with_defaults,
)
from crescando.client.execution.generated import with_generated, with_generated_rows
from crescando.client.execution.inserts import insert_shape, load_requests
from crescando.client.execution.outcome import WriteResult
from crescando.client.transactions import write_paths
from crescando.client.transactions.dispatcher import TransactionDispatcher
from crescando.client.transactions.merging.errors import UnmergeableError, declining
from crescando.client.transactions.write_paths import Choice, Form, Route, WriteFacts
from crescando.compute.statement.shape import Kind, Row
from crescando.errors import (
    NotSupportedError,
    TypeMismatchError,
    counted,
)
from crescando.expressions.binder.generated import generated_error
from crescando.expressions.binder.sizes import are_short, checked_size
from crescando.expressions.binder.template import Params, Template
from crescando.expressions.expression import ColumnName, Expr, Literal, Placeholder
from crescando.expressions.parameters import NOW
from crescando.expressions.values.coercion import coerced_column
from crescando.expressions.values.columns import column_from_list, concatenate, null_column
from crescando.expressions.values.fitting import fitted_column
from crescando.query.execute.plans import ParamValues, PlanContext
from crescando.query.execute.running import StatementRun
from crescando.query.logical import writes
from crescando.query.logical.writes import DEFAULT, Conflict, Write
from crescando.query.sequence_functions import SequenceFunctions
from crescando.query.writes.base import WritePlan
from crescando.query.writes.conflict import ConflictUpdate, Excluded
from crescando.query.writes.input_order import PROPOSED, InputOrder
from crescando.query.writes.insert_load import InsertLoad
from crescando.query.writes.insert_row import SingleRow, column_values
from crescando.query.writes.query_rows import QueryRows, SizeTest, shift_row
from crescando.query.writes.staged import AVOIDED_BY_REQUESTS, needs_own_snapshot
from crescando.query.writes.subqueries import ROWS
from crescando.query.writes.terms import RequestTerms
from crescando.roles.protocol.requests import Arbiters, Request
from crescando.sql.bound import RowValues
from crescando.sql.clock import current_time

_NUMBERED = "\0numbered"
"""The key of the result of `sequence_defaults` among the parameters."""

_SETS = "\0sets"
"""The key of the `RowValues.sets` among the parameters."""


class InsertPlan(WritePlan):
    """An INSERT or REPLACE."""

    _arbiters: Arbiters | None = None

    def prepare(self, context: PlanContext, write: Write, terms: RequestTerms) -> None:
        """See `WritePlan.prepare`."""
        assert isinstance(write, writes.Insert)
        self.prepare_request(context, write, terms)
        self._kind, self._has_query = Kind.INSERT, write.query is not None
        indexes = {column.name: index for index, column in enumerate(write.targets)}
        filled = tuple(x for x in self.schema.columns if x.name in indexes or is_generated(x))
        self._columns = filled or self.schema.columns  # A MERGE can insert a row of nothing but NULLs.
        self._update: ConflictUpdate | None = None
        self.order = InputOrder(write, self._columns, self.returning) if write.is_ordered else None
        if write.conflict:
            self._conflict(write.conflict, terms)
        self._indexes = [indexes.get(column.name) for column in self._columns]
        self._rows = list(write.rows)
        for at in write.computed:
            self._rows[at] = [cell if cell is DEFAULT else terms.value(cell) for cell in write.rows[at]]
        self._has_default = any(cell is DEFAULT for at in write.computed for cell in write.rows[at])
        self._identities(write.overriding)
        self._numbered = {
            column: at
            for column, at in zip(self._columns, self._indexes, strict=True)
            if needs_sequence(column) and (at is None or any(row[at] is DEFAULT for row in self._rows))
        }
        """The columns whose defaults wait for a sequence, with their indexes in a row."""
        self.is_immediate &= len(self._rows) <= write_paths.REQUEST_ROWS
        self.is_immediate &= not (self._numbered or self._has_query)
        self._bytes_max = context.dispatcher.backend.request_bytes_max
        self._borders = context.dispatcher.root.backend.config.borders
        returning = self.order.of_inserted if self.order else self.returning
        shape = insert_shape(self._kind, self.schema, self._columns, returning)
        self._shape = msgspec.structs.replace(shape, names=-1)  # Any schema change makes it stale.
        self._bound: BoundTerms = {}
        self._single = self._single_row() if len(self._rows) == 1 else None
        cells = (cell for at in write.computed for cell in self._rows[at])
        computes = any(isinstance(x, Expr) and not isinstance(x, Placeholder | Literal) for x in cells)
        self.reads_clock = bool(computes or self.schema.has_rules or self._update or self._computed)

    def values(self, params: Params | ParamValues) -> ParamValues:
        """See `SqlPlan.values`."""
        if not (isinstance(params, tuple) and params and type(params[-1]) is RowValues):
            return super().values(params)
        values = super().values(params[:-1])
        values[_SETS] = params[-1].sets
        return values

    def _n_listed(self, values: ParamValues) -> int:
        """Return the number of rows in VALUES."""
        return len(values.get(_SETS, self._rows))

    def _single_row(self) -> SingleRow | None:
        cells = [DEFAULT if index is None else self._rows[0][index] for index in self._indexes]
        omitted = {at: x for at, x in enumerate(self._columns) if cells[at] is DEFAULT and is_generated(x)}
        if self._numbered or (omitted and self._kind is not Kind.INSERT):
            return None
        for at, column in omitted.items():
            cells[at] = None if column.identity or column.generated else default_expression(column)
        generated = [at for at, column in omitted.items() if cells[at] is None]
        return SingleRow(
            self._shape, self.schema, self._columns, cells, generated, self.keys, self._bytes_max
        )

    def _identities(self, overriding: str) -> None:
        """Refuse or, with OVERRIDING USER VALUE, ignore the values that columns must not take."""
        for at, (column, index) in enumerate(zip(self._columns, self._indexes, strict=True)):
            if column.generated and index is not None:
                if self._has_query or any(row[index] is not DEFAULT for row in self._rows):
                    raise generated_error(self.schema, column.name)
                self._indexes[at] = None
            if column.identity is None or index is None or overriding == "system":
                continue
            if overriding == "user":
                self._indexes[at] = None
            elif column.identity.is_always and (
                self._has_query or any(row[index] is not DEFAULT for row in self._rows)
            ):
                raise supplied_error(self.schema, column)

    def _conflict(self, conflict: Conflict, terms: RequestTerms) -> None:
        action, keys, primary = conflict.action, conflict.keys, self.schema.declared_key
        self.checks_skipped_rows = action != "IGNORE"  # As in SQLite.
        if keys and keys != (primary,):
            self._arbiters = Arbiters(keys, replaces=action == "REPLACE")
        if action == "REPLACE" and primary:
            self._kind, self._columns = Kind.UPSERT, self.schema.columns
        self.skips_duplicates = action != "REPLACE" and self._arbiters is None
        if action != "DO UPDATE":
            return
        (key,), names = keys, self.schema.column_names
        assignments, where = terms.assignments(conflict.assignments), terms.condition(conflict.condition)
        is_computed = isinstance(key, Unique)
        columns = key.columns if isinstance(key, Unique) else key
        for name in () if is_computed else columns:
            term = assignments.get(name)
            if isinstance(term, ColumnName) and term.name == name:
                del assignments[name]  # The old and the proposed row have the same key.
        if any(name in assignments or self.schema.column(name).generated for name in columns):
            # The insert must skip a key even though the update has freed it.
            self._arbiters, self.skips_duplicates = Arbiters(keys), False
        is_copy = all(isinstance(term, Excluded) and term.name == name for name, term in assignments.items())
        is_whole = {*assignments, *columns} == {column.name for column in self._columns}
        if is_copy and is_whole and where is None and self._arbiters is None:
            self._kind = Kind.UPSERT
            return
        spare = next((name for name in names if name not in primary), names[0])
        unchanged = ((spare, ColumnName(spare)),)
        returning = self.order.of_updated if self.order else self.returning
        template = Template(
            Kind.UPDATE, where, assignments=self.coercing(assignments) or unchanged, returning=returning
        )
        self._update = ConflictUpdate(self._home, self.schema, template, key)

    def request(self, params: Any) -> Request:
        """Return the request that writes all rows."""
        single = self._single
        request = None if single is None else single.compiled_request(params)
        if request is not None and self._update is None and not self.schema.has_generated:
            return (
                request
                if self._arbiters is None
                else msgspec.structs.replace(request, arbiters=self._arbiters)
            )
        values = self.with_coerced(params)
        if request is None:
            values.setdefault(NOW.key, current_time())
            request = None if single is None else single.request(params, values)
        if request is not None:
            request = with_generated(request) if self.schema.has_generated else request
            requests = (
                [request] if self._update is None else self._update.around_row(request, self._columns, values)
            )
        else:
            intake = values[PROPOSED] = self._intake(values)
            parts = load_requests(
                self._kind, self.schema, intake, (), self._bytes_max, by_position=True, borders=self._borders
            )
            requests = [msgspec.structs.replace(each, shape=self._shape) for each in parts]
            if self._update is not None:
                requests = self._update.around(requests, intake, values)
        if self._arbiters is not None:
            requests[0] = msgspec.structs.replace(requests[0], arbiters=self._arbiters)
        if len(requests) == 1:
            return requests[0]
        combined = combine_writes(requests)
        is_short = isinstance(row := requests[-1].parameters, Row) and are_short(
            (*requests[0].parameters, *row.values)
        )
        return combined if is_short else checked_size(combined, self._bytes_max)

    def requests(self, params_list: Sequence[Any]) -> list[Request]:
        """Return one insert of all rows, if their order allows it."""
        if self._update is not None or len(params_list) == 1:
            return super().requests(params_list)
        sets, now = list(map(self.values, params_list)), current_time()
        for values in sets:
            values.setdefault(NOW.key, now)
        intake = self._intake(*sets)
        if not self._may_merge(intake):
            return super().requests(params_list)
        parts = load_requests(
            self._kind, self.schema, intake, (), self._bytes_max, by_position=True, borders=self._borders
        )
        writes = [msgspec.structs.replace(each, shape=self._shape, arbiters=self._arbiters) for each in parts]
        return [combine_writes(writes)]

    def _may_merge(self, intake: TypedRows) -> bool:
        """Return whether one statement with all rows triggers the same actions as separate ones."""
        schema, replaces = self.schema, self._arbiters is not None and self._arbiters.replaces
        actions = {x for each in schema.referenced_by for x in (each.key.on_delete, each.key.on_update)}
        if actions <= {"no action"} or (self._kind is Kind.INSERT and not replaces):
            return True
        if replaces:
            return False
        columns = dict(zip((each.name for each in intake.definitions), intake.columns, strict=True))
        return len(Rows(columns).only(schema.declared_key).distinct()) == intake.n_rows

    def _intake(self, *sets: ParamValues) -> TypedRows:
        answer: Answer | None = sets[0][ROWS] if self._has_query else None
        listed, cell_sets = self._rows, sets
        if _SETS in sets[0]:
            now = {NOW.key: sets[0].get(NOW.key)}
            cell_sets = tuple(ParamValues(enumerate(row)) for each in sets for row in each[_SETS])
            for each in cell_sets:
                each.update(now)
            listed = listed[:1]
        n_rows = len(listed) * len(cell_sets) if answer is None else len(answer)
        definitions, columns, omitted = [], [], {}
        for column, index in zip(self._columns, self._indexes, strict=True):
            if index is None:
                if is_generated(column):
                    continue
                columns.append(null_column(column, n_rows))
            elif answer is None:
                if self._has_default and any(is_default := [row[index] is DEFAULT for row in self._rows]):
                    omitted[column.name] = np.array(is_default * len(sets))
                bound = self._bound if len(listed) == 1 else None
                cells = column_values([row[index] for row in listed], column.type, cell_sets, bound)
                columns.append(column_from_list(cells, fillable(column, column.name in omitted)))
            else:
                columns.append(coerced_column(answer._columns[index], fillable(column, False)))
            columns[-1] = fitted_column(self.schema.name, column, columns[-1])
            definitions.append(column)
            is_float_key = column.name == self.schema.partition_key and column.type.is_float
            if is_float_key and np.isnan(columns[-1].values).any():
                raise TypeMismatchError(
                    f"column {column.name!r} is the partition key and cannot take NaN", sqlstate="22000"
                )
        rows = TypedRows(n_rows, tuple(definitions), tuple(columns), omitted)
        numbered = {x: concatenate([each[_NUMBERED][x] for each in sets]) for x in sets[0].get(_NUMBERED, ())}
        return (
            with_generated_rows(
                self.schema, with_defaults(self.schema, rows, sets[0][NOW.key], numbered=numbered)
            )
            if self.schema.has_rules
            else rows
        )

    def batch(self, run: StatementRun, sets: Sequence[Params]) -> Sequence[Any] | None:
        """See `WritePlan.batch`."""
        if not self._numbered or self.subqueries or self.returning:
            return super().batch(run, sets)
        return [self._number(run, each, self._n_listed(each)) for each in map(self.values, sets)]

    def with_rows(self, run: StatementRun, values: ParamValues, rows: Answer) -> ParamValues:
        """Return the parameters of `request` or `typed_rows`, for a caller that has run the query itself."""
        return self._number(run, ParamValues({**values, ROWS: rows}), len(rows))

    def typed_rows(self, values: ParamValues) -> TypedRows:
        """Return the rows of `with_rows` with their defaults, but without identity values."""
        return self._intake(values)

    def _number(self, run: StatementRun, values: ParamValues, n_rows: int) -> ParamValues:
        """Add the values of the defaults that call ``nextval``."""
        if self._numbered:
            counts = {
                column: n_rows if at is None else sum(row[at] is DEFAULT for row in self._rows)
                for column, at in self._numbered.items()
            }
            dispatcher, functions = run.dispatcher, SequenceFunctions(run.dispatcher, run.left_s, run.check)
            functions.require_writable("INSERT")
            values[_NUMBERED] = functions.wait(
                sequence_defaults(dispatcher.backend, counts, dispatcher.home.current_values)
            )
        return values

    def send(self, run: StatementRun, params: Any) -> Any:
        """See `WritePlan.send`."""
        if self.is_immediate:
            return super().send(run, params)
        values = self.values(params)
        if not self._has_query:
            return self._send_by_route(run, values, None)
        stream: AnswerStream = values[ROWS]
        with stream:
            return self._send_by_route(run, values, QueryRows(stream))

    def _send_by_route(self, run: StatementRun, values: ParamValues, query: QueryRows | None) -> Any:
        """Write the rows as one request, in a transaction, as a load or as a merge."""
        facts, has_staged = self._facts(run, query, self._n_listed(values)), False

        def attempt(choice: Choice) -> Any:
            nonlocal has_staged
            if choice.route is not Route.STAGED:
                plan = self.current(run) if has_staged else self
                return plan._send_request(run, values, query, choice.route)
            has_staged = True
            # Rows that fit no other route need not be retained.
            rows = query.copy() if query is not None and facts.fits_message else query
            batches = self._batches(run, values, rows)
            if self.is_plain:
                return self._load(run, batches)
            return self._merge(run, values, batches, takes_turn=choice.is_last, fits=facts.fits_message)

        return write_paths.run_routes(facts, attempt)

    def _facts(self, run: StatementRun, query: QueryRows | None, n_listed: int) -> WriteFacts:
        """Read as much of the query as is needed to choose a route."""

        def fits(accepts: SizeTest) -> bool:
            return accepts(n_listed, 0) if query is None else query.fits(accepts)

        session, is_own = run.dispatcher, False
        is_busy = write_paths.is_busy(session.catalog(), self.schema, inserts=True)
        if isinstance(session, TransactionDispatcher) and self.is_plain and query is not None:
            # An engine plug-in may refuse a load that matches rows by a global key.
            may_be_refused = self.schema.global_key and (self._kind is Kind.UPSERT or self.skips_duplicates)
            is_own = not may_be_refused and session.can_load(self.schema)
        fits_message = fits(partial(write_paths.fits_request, session))
        if not (fits_message or is_own or is_busy):
            run.catalog()  # Staging does not keep the rows, so it would have to wait for an unknown fork.
            is_busy = write_paths.is_busy(session.catalog(), self.schema, inserts=True)
        if not (fits_message or is_own) and (is_busy or (self.is_plain and session.is_transaction)):
            buffered = session.buffered_writes() if isinstance(session, TransactionDispatcher) else ()
            fits_message = fits(partial(write_paths.fits_buffer, session, buffered))
        is_plain = self.is_plain or needs_own_snapshot(run, self.schema)
        return WriteFacts(
            Form.PLAIN if is_plain else Form.MATCHED,
            session.is_transaction,
            n_listed if query is None else query.n_rows,
            fits_message=fits_message,
            is_table_busy=is_busy,
            is_table_own=is_own,
        )

    def _send_request(
        self, run: StatementRun, values: ParamValues, query: QueryRows | None, route: Route
    ) -> Any:
        values = ParamValues(values)
        if query is not None:
            values[ROWS] = query.answer()
        self._number(run, values, self._n_listed(values) if query is None else len(values[ROWS]))
        if route is Route.BUFFERED and not run.dispatcher.is_transaction:
            return self.run_in_transaction(run, values)
        return super().send(run, values)

    def _load(self, run: StatementRun, batches: Iterator[TypedRows]) -> WriteResult:
        write: LoadWriteName = "upsert" if self._kind is Kind.UPSERT else "insert"
        rule: LoadRuleName = "keep" if self.skips_duplicates and write == "insert" else "fail"
        return InsertLoad(run, self.schema, self.column_names, write, rule, batches).execute()

    def _merge(
        self,
        run: StatementRun,
        values: ParamValues,
        batches: Iterator[TypedRows],
        *,
        takes_turn: bool,
        fits: bool,
    ) -> WriteResult:
        """Write the rows as a merge, or raise `UnmergeableError` if they need a request and that `fits`."""
        from crescando.query.writes.staged_insert import RepeatedKeyError, run_staged_insert

        merge = partial(run_staged_insert, self, run, values, batches, takes_turn=takes_turn)
        if fits:
            with declining(
                RepeatedKeyError, *AVOIDED_BY_REQUESTS
            ):  # A request applies repeated keys in turn.
                return merge()
        try:
            return merge()
        except UnmergeableError:
            raise NotSupportedError(
                f"{'RETURNING' if self.returning else 'this ON CONFLICT'} is not supported for more than "
                f"{write_paths.REQUEST_ROWS:,} rows or {self._bytes_max >> 21} MiB of table "
                f"{self.schema.name!r}; insert the rows in parts"
            ) from None

    @property
    def is_plain(self) -> bool:
        """Whether a load can write its rows."""
        return not self.returning and self._update is None and self._arbiters is None

    @property
    def column_names(self) -> list[str]:
        """The columns of its rows, including those that it fills with defaults."""
        return [column.name for column in self._columns]

    def _batches(
        self, run: StatementRun, values: ParamValues, query: QueryRows | None
    ) -> Iterator[TypedRows]:
        """Yield the complete rows of a load: each page of the query when it arrives, or else all VALUES."""
        values.setdefault(NOW.key, current_time())
        if query is None:
            yield self._intake(self._number(run, values, self._n_listed(values)))
            return
        n_before = 0
        for page in filter(len, query.pages()):
            values[ROWS] = page
            try:
                rows = self._intake(self._number(run, values, len(page)))
            except TypeMismatchError as error:
                shift_row(error, n_before)
                raise
            n_before += len(page)
            yield rows

    def explain(self, run: StatementRun, params: Params) -> list[str]:
        """Describe the write."""
        what = "Update or insert" if self._update else self._kind.value.capitalize()
        rows = "the rows of a query" if self._has_query else counted(len(self._rows), "row")
        order = ", returning them in that order" if self.order else ""
        heading = f"{what} {rows} into {self.schema.name} at one log position{order}"
        facts, is_transaction = self._facts(run, None, len(self._rows)), run.dispatcher.is_transaction
        if is_transaction and facts.form is Form.PLAIN:  # The transaction chooses again for the bound rows.
            facts = replace(facts, form=Form.BOUND)
        route = write_paths.describe(facts, is_transaction=is_transaction, may_grow=self._has_query)
        return [heading, *super().explain(run, params), route]
