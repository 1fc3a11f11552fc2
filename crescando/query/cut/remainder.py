"""Runs the remainder of a cut: in the interpreter if that accepts it, and otherwise in DuckDB."""

from __future__ import annotations

from collections.abc import Hashable, Sequence
from functools import partial

from crescando.client.data.answer import Answer
from crescando.engine.expressions.aggregate import column_bytes
from crescando.memory.guard import ClientGuard
from crescando.memory.pool import POOL
from crescando.query.cut.cutter import Cutter
from crescando.query.execute.analytic import Cancellation
from crescando.query.execute.analytic.compiler import Program
from crescando.query.execute.analytic.database import installed_database
from crescando.query.execute.analytic.programs import Programs
from crescando.query.execute.analytic.query import run_interruptibly
from crescando.query.execute.interpreter import DeclinedError, Interpreter, Steps, UnimplementedError
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.typer import Typing

_RESERVING_ROWS_MIN = 1 << 12
"""An event loop may interpret fewer rows, and must not wait for memory."""

_INPUT_FACTOR = 4
"""The interpreter reserves this many times the size of its inputs."""


class Remainder:
    """What a cutter has left of `root`, with its recent programs. It is thread-safe."""

    def __init__(self, root: plan.Query, cutter: Cutter) -> None:
        self._root, self._kept_types = root, cutter.typing.kept
        self._inputs = {query: fragment.columns for query, fragment in cutter.fragments.items()}
        self.programs = Programs(root, cutter.remainder, self._inputs, self._kept_types)
        leaves = (leaf for query in cutter.remainder for leaf in walk.leaves(query.root))
        self.has_extracts = any(isinstance(each, plan.Scan) for each in leaves)
        self.may_interpret = not self.has_extracts
        self._steps = Steps()
        self._typed: tuple[Hashable, Typing] | None = None

    def prepare(self, values: ParamValues) -> Program | Typing:
        """Return what `run` needs, or raise `StatementError`. The interpreter needs no program."""
        if not self.may_interpret:
            return self.programs.get(values)
        key, typed = self.programs.key(values), self._typed
        if key is None or typed is None or typed[0] != key:
            typing = Typing(values, self._inputs, self._kept_types)
            typing.statement(self._root)
            self._typed = typed = key, typing
            self._kept_types = typing.kept
        return typed[1]

    def run(
        self, run: StatementRun, prepared: Program | Typing, values: ParamValues, inputs: Sequence[Answer]
    ) -> tuple[Answer, str]:
        """Return the result, and the name of what has computed it."""
        # A faulty installation must not go unnoticed until the tables have grown.
        duck = installed_database()
        if isinstance(prepared, Typing) and (answer := self.interpreted(run, prepared, inputs)) is not None:
            return answer, "the interpreter"
        fields = prepared.columns(self._root) if isinstance(prepared, Typing) else prepared.fields
        answer_of = partial(Answer.of, inputs[0].position, tuple(each.name for each in fields))
        program = self.programs.get(values) if isinstance(prepared, Typing) else prepared

        def compute(worker: Cancellation) -> Answer:
            return answer_of(duck.run(program, [[each] for each in inputs], worker))

        return run_interruptibly(compute, run.left_s, run.track(Cancellation()), run.duckdb_workers), "DuckDB"

    def interpreted(self, run: StatementRun, typing: Typing, inputs: Sequence[Answer]) -> Answer | None:
        """Like `run`, but return None instead of using DuckDB."""
        given = {query: each._columns for query, each in zip(self._inputs, inputs, strict=True)}
        interpreter, n_rows = (
            Interpreter(self._steps, typing, given, run.check_query),
            sum(map(len, inputs)),
        )
        try:
            if n_rows < _RESERVING_ROWS_MIN:
                columns = interpreter.run(self._root)
            else:
                n_bytes = _INPUT_FACTOR * sum([column_bytes(x) for each in given.values() for x in each])
                with POOL.admitted(n_bytes, run.check_query) as reserved:
                    columns = ClientGuard(run.check_query, reserved).run(interpreter.run, self._root)
        except DeclinedError as error:
            self.may_interpret = not isinstance(error, UnimplementedError)
            return None
        names = tuple([each.name for each in typing.columns(self._root)])
        return Answer.of(inputs[0].position, names, columns) if columns else None
