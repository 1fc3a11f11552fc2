"""Executes VACUUM, which removes deleted values from the memory and the files of every storage process."""

from __future__ import annotations

from functools import partial

from crescando._logs import get_logger
from crescando.protocol.vacuum import VacuumRequest
from crescando.query.execute.running import StatementRun
from crescando.sql.tree import Node

logger = get_logger(__name__)


def vacuum(run: StatementRun, node: Node) -> None:
    """Vacuum the named tables, or all. It changes no rows, so it is not part of a transaction."""
    session = run.dispatcher.home
    if session.is_read_only:
        return
    backend = session.backend
    named = {each.args.get("stored") for each in node.args.get("expressions", ())}
    tables = [
        each for each in run.wait(backend.refresh_catalog()).values() if not (each.view or each.is_hidden)
    ]
    names = {each.id: each.name for each in tables if not named or each.name in named}
    request = partial(VacuumRequest, tables=tuple(names))
    replies = [backend.ask(process, request) for process in run.wait(backend.holders())]
    for table in sorted({table for each in replies for table in run.wait(each).skipped}):
        logger.warning(
            "VACUUM has skipped table %r, which a large transaction or a move uses; repeat it later",
            names[table],
        )
