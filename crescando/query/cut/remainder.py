"""Runs the remainder of a cut: in the interpreter if that accepts it, and otherwise in DuckDB."""

from __future__ import annotations

from collections.abc import Sequence
from functools import partial

from crescando.client.data.answer import Answer
from crescando.engine.statement.shape import Column
from crescando.query.cut.cutter import Cutter
from crescando.query.execute.analytic import Cancellation
from crescando.query.execute.analytic.compiler import Program
from crescando.query.execute.analytic.database import database
from crescando.query.execute.analytic.programs import Programs
from crescando.query.execute.analytic.query import run_interruptibly
from crescando.query.execute.interpreter import DeclinedError, Interpreter, UnimplementedError
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan
from crescando.query.typer import Typing


class Remainder:
    """What a cutter has left of `root`, with its recent programs. It is thread-safe."""

    def __init__(self, root: plan.Query, cutter: Cutter) -> None:
        self._root, self._kept_types = root, cutter.typing.kept
        self._inputs = {query: fragment.columns for query, fragment in cutter.fragments.items()}
        self.programs = Programs(root, cutter.remainder, self._inputs, self._kept_types)
        self._may_interpret = True
        self._typed: tuple[Program, Typing] | None = None

    def run(
        self, run: StatementRun, program: Program, values: ParamValues, inputs: Sequence[Answer]
    ) -> tuple[Answer, str]:
        """Return the result, and the name of what has computed it."""
        duck = database()  # A faulty installation must not go unnoticed until the tables have grown.
        answer_of = partial(Answer.of, inputs[0].position, tuple(each.name for each in program.fields))
        if columns := self._interpreted(run, program, values, inputs):
            return answer_of(columns), "the interpreter"

        def compute(worker: Cancellation) -> Answer:
            return answer_of(duck.run(program, [[each] for each in inputs], worker))

        return run_interruptibly(compute, run.left_s, run.track(Cancellation())), "DuckDB"

    def _interpreted(
        self, run: StatementRun, program: Program, values: ParamValues, inputs: Sequence[Answer]
    ) -> list[Column] | None:
        if program.extracts or not self._may_interpret:
            return None
        columns = {query: each._columns for query, each in zip(self._inputs, inputs, strict=True)}
        try:
            return Interpreter(self._typing(program, values), columns, partial(_check, run)).run(self._root)
        except DeclinedError as error:
            self._may_interpret = not isinstance(error, UnimplementedError)
            return None

    def _typing(self, program: Program, values: ParamValues) -> Typing:
        """Return the types and constants that a program has."""
        typed = self._typed
        if typed is None or typed[0] is not program:
            typing = Typing(values, self._inputs, self._kept_types)
            typing.statement(self._root)
            self._typed = typed = program, typing
            self._kept_types = typing.kept
        return typed[1]


def _check(run: StatementRun) -> None:
    run.check(is_change=False)
    if not run.left_s:
        raise run.expired()
