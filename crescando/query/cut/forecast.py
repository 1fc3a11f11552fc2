"""Finds out for EXPLAIN what will compute a remainder, without reading the fragments."""

from __future__ import annotations

from collections.abc import Mapping

from crescando.engine.expressions.values import empty, to_column
from crescando.query.cut.fragments import Fragment
from crescando.query.execute.interpreter import DeclinedError, Interpreter, Steps, UnimplementedError
from crescando.query.logical import plan
from crescando.query.typer import Typing


def is_interpreted(root: plan.Query, typing: Typing, fragments: Mapping[plan.Query, Fragment]) -> bool:
    """Return whether the interpreter implements a remainder. It finds what it lacks only by running.

    An execution still falls back on DuckDB if it has too many rows, or one that fails.
    """
    inputs = {
        query: [to_column(empty(each.type)) for each in fragment.columns]
        for query, fragment in fragments.items()
    }
    try:
        Interpreter(Steps(), typing, inputs, lambda: None).run(root)
    except DeclinedError as error:
        return not isinstance(error, UnimplementedError)
    return True
