"""Computes a query in the client: in the interpreter if that accepts it, and otherwise in DuckDB."""

from collections.abc import Hashable, Mapping, Sequence
from functools import partial

from crescando.catalog.datatypes.vardecimal import VARDECIMAL
from crescando.client.data.answer import Answer
from crescando.client.execution import timings
from crescando.client.memory.guard import ClientGuard
from crescando.client.memory.pool import POOL
from crescando.common.clock import perf_counter
from crescando.compute.expressions.values import empty, to_column
from crescando.compute.statement.shape import column_bytes
from crescando.query.cut.unions import appended
from crescando.query.execute.analytic import memory_limit
from crescando.query.execute.analytic.calendar_frames import has_calendar_frame
from crescando.query.execute.analytic.cancellation import Cancellation
from crescando.query.execute.analytic.compiler import CompiledQuery
from crescando.query.execute.analytic.database import installed_database
from crescando.query.execute.analytic.programs import Programs
from crescando.query.execute.analytic.query import run_interruptibly
from crescando.query.execute.interpreter.group_joins import group_join_of
from crescando.query.execute.interpreter.operators import Interpreter, Steps
from crescando.query.execute.interpreter.vectors import DeclinedError, UnimplementedError
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.extras import has_duckdb
from crescando.query.logical import plan, walk
from crescando.query.logical.tie_breakers import rarely_needed_keys
from crescando.query.typer import KeptTypes, TypedColumn, Typing
from crescando.schema import DataType
from crescando.types import Position

_RESERVING_ROWS_MIN = 1 << 12
"""An event loop may interpret fewer rows, and must not wait for memory."""

_INPUT_FACTOR = 4
"""The interpreter reserves this many times the size of its inputs."""

Answers = Mapping[plan.Query, Answer]


class Remainder:
    """The part of `root` above the queries whose results are `given`, with its programs. It is thread-safe.

    Attributes
    ----------
    inputs : dict
        The columns of the given queries that it reads, in the order of its program's inputs.
    is_final : bool
        Whether it finishes a query. Other parts add to their executor's time, but not to its count.
    """

    def __init__(
        self,
        root: plan.Query,
        given: Mapping[plan.Query, Sequence[TypedColumn]],
        types: KeptTypes,
        *,
        is_final: bool = False,
    ) -> None:
        self._root, self._kept_types, self.is_final = root, types, is_final
        reached = [root]
        for query in reached:
            if query not in given:
                below = walk.children(query) + [each.query for each in walk.common_tables(query)]
                reached += (each for each in dict.fromkeys(below) if each not in reached)
        self.inputs = {query: columns for query, columns in given.items() if query in reached}
        self.programs = Programs(root, [each for each in reached if each not in given], self.inputs, types)
        # An invalid setting or a missing package must not go unnoticed until the tables have grown.
        memory_limit.configured()
        self.may_interpret, self._lacks_duckdb = True, not has_duckdb()
        self._steps = Steps()
        self._typed: tuple[Hashable, Typing] | None = None

    def typing(self, values: ParamValues) -> Typing:
        """Return its types for some parameters, or raise `StatementError`."""
        key, typed = self.programs.key(values), self._typed
        if key is None or typed is None or typed[0] != key:
            typing = Typing(values, self.inputs, self._kept_types)
            typing.statement(self._root)
            self._typed = typed = key, typing
            self._kept_types = typing.kept
        return typed[1]

    def run(self, run: StatementRun, values: ParamValues, answers: Answers) -> tuple[Answer, str]:
        """Return the result, and the name of what has computed it."""
        if self._lacks_duckdb:
            installed_database()
        if (answer := self.interpreted(run, values, answers)) is not None:
            return answer, "the interpreter"
        duck, began_s = installed_database(), perf_counter()
        program: CompiledQuery = self.programs.get(values)
        answer_of = partial(Answer.of, _position(answers), tuple(self._root.names))

        def compute(worker: Cancellation) -> Answer:
            return answer_of(duck.run(program, [[answers[each]] for each in self.inputs], worker))

        answer = run_interruptibly(compute, run.left_s, run.track(Cancellation()), run.duckdb_workers)
        timings.DUCKDB.add(int(self.is_final), perf_counter() - began_s)
        return answer, "DuckDB"

    def interpreted(
        self, run: StatementRun, values: ParamValues, answers: Answers, *, is_inline: bool = False
    ) -> Answer | None:
        """Like `run`, but return None instead of using DuckDB or, if it `is_inline`, of taking long."""
        if not self.may_interpret:
            return None
        began_s = perf_counter()
        given = {query: answers[query]._columns for query in self.inputs}
        typing, n_rows = self.typing(values), sum([len(answers[each]) for each in given])
        interpreter = Interpreter(self._steps, typing, given, run.check_query, is_inline=is_inline)
        try:
            if n_rows < _RESERVING_ROWS_MIN:
                columns = interpreter.run(self._root)
            else:
                n_bytes = _INPUT_FACTOR * sum([column_bytes(x) for each in given.values() for x in each])
                with POOL.admitted(n_bytes, run.check_query) as reserved:
                    guard = ClientGuard(run.check_query, reserved)
                    columns = guard.run(appended, self._root, given, typing)
                    columns = columns or guard.run(interpreter.run, self._root)
        except DeclinedError as error:
            self.may_interpret = not isinstance(error, UnimplementedError)
            return None
        if not columns:
            return None
        timings.INTERPRETER.add(int(self.is_final), perf_counter() - began_s)
        names = tuple([each.name for each in typing.columns(self._root)])
        return Answer.of(_position(answers), names, columns)

    def is_interpreted(self, values: ParamValues) -> bool:
        """Return whether the interpreter implements it, which that finds out only by running.

        An execution still falls back on DuckDB if it has too many rows, or one that fails.
        """
        given = {query: [to_column(empty(x.type)) for x in columns] for query, columns in self.inputs.items()}
        try:
            Interpreter(Steps(), self.typing(values), given, lambda: None).run(self._root)
        except DeclinedError as error:
            return not isinstance(error, UnimplementedError)
        return True


def is_slow_in_duckdb(query: plan.Query, typing: Typing) -> bool:
    """Return whether the interpreter is worth reading whole tables again, although DuckDB could keep them.

    DuckDB calls back for the array of each row, and for each frame's sum of floats or numerics. It
    computes the collation keys of all rows, and sorts twice for a frame that follows the calendar.
    """
    lists = (each for each in query.operands if isinstance(each, plan.Invocation) and each.name == "unnest")
    if any(walk.fields(each.arguments) for each in lists) or group_join_of(query):
        return True
    if rarely_needed_keys(query) or any(has_calendar_frame(each, typing) for each in query.pipeline.calls):
        return True
    sums = [each for each in query.pipeline.calls if each.window and each.signature.method == "sum"]
    return any(typing.call(each).result in (DataType.FLOAT64, VARDECIMAL) for each in sums)


def _position(answers: Answers) -> Position:
    return max([each.position for each in answers.values()], default=Position(0))
