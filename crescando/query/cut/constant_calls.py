"""Evaluates the routines that have constant arguments before a cut runs, since storage cannot call them.

A *routine* is a function that only the client can run (`sql.routines`), and a *cut* divides a query between
storage and the client. If ``f`` is a routine, ``WHERE name = f($1)`` would make the client filter all rows.
It becomes ``WHERE name = $2``, which storage evaluates, and each execution first sets ``$2`` to ``f($1)``.
"""

from collections.abc import Callable, Sequence
from typing import Any, NamedTuple

from crescando.errors import CrescandoError
from crescando.expressions.expression import Expr, Placeholder, identity_of
from crescando.query.cut.remainder import Remainder
from crescando.query.execute.joins.fallback import UnshareableError
from crescando.query.execute.plans import ParamValues
from crescando.query.execute.running import StatementRun
from crescando.query.logical import plan, walk
from crescando.query.logical.building import selecting
from crescando.query.logical.copying import PlanCopier
from crescando.query.typer import Typing
from crescando.schema import DataType


class _Call(NamedTuple):
    parameter: Placeholder
    body: Callable[[Any, Sequence[str | None]], Any]
    arguments: Remainder


class ConstantCalls(PlanCopier):
    """`root` is a plan with a parameter in place of each such call, as for a computed name of a time zone."""

    converts_all_terms = True

    def __init__(self, query: plan.Query) -> None:
        super().__init__()
        self.calls: dict[str, _Call] = {}
        self.root = self.query(query) if any(map(_is_constant, walk.invocations(query))) else query

    def term(self, term: Expr) -> Expr:
        match term:
            case plan.Reference(target=plan.Invocation(routine=routine) as call) if _is_constant(call):
                assert routine is not None
                assert callable(routine.body)
                name = f"{routine.name}{list(map(identity_of, call.arguments))}"
                if name not in self.calls:
                    strings = [each.engine_cast(DataType.STRING) for each in call.arguments]
                    query = selecting(plan.OneRow(()), strings, term.location)
                    parameter = Placeholder(f"\0call {len(self.calls)}")
                    self.calls[name] = _Call(parameter, routine.body, Remainder(query, {}, Typing({}).kept))
                return self.calls[name].parameter.engine_cast(DataType.STRING)
        return super().term(term)

    def add_results(self, run: StatementRun, values: ParamValues) -> None:
        """Set the parameters. A failure raises `UnshareableError`, since no row may need that call."""
        for parameter, body, arguments in self.calls.values():
            if (strings := arguments.interpreted(run, values, {}, is_inline=True)) is None:
                raise UnshareableError("the argument of a function cannot be computed in advance")
            try:
                result = body(None, strings.rows()[0])
            except CrescandoError as error:
                raise UnshareableError(str(error)) from None
            values[parameter.key] = None if result is None else str(result)


def _is_constant(call: plan.Invocation) -> bool:
    routine = call.routine
    if call.name != "routine" or routine is None or routine.is_volatile or call.session is not None:
        return False
    has_constant_arguments = bool(call.arguments) and not plan.operands(call.arguments)
    return has_constant_arguments and callable(routine.body) and routine.result is DataType.STRING
