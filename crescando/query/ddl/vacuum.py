"""Executes VACUUM, which removes deleted values from the memory and the files of every storage process."""

from __future__ import annotations

from functools import partial

from crescando._clock import time
from crescando._logs import get_logger
from crescando.errors import CrescandoError
from crescando.protocol.vacuum import VacuumRequest
from crescando.query.execute.running import StatementRun
from crescando.sql.tree import Node

logger = get_logger(__name__)

RETRY_S = 0.1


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
    for table in sorted(_skipped_tables(run, tuple(names))):
        logger.warning(
            "VACUUM has skipped table %r, which a large transaction or a move uses; repeat it later",
            names[table],
        )


def _skipped_tables(run: StatementRun, tables: tuple[int, ...]) -> set[int]:
    """Ask every storage process, and begin again if one fails meanwhile."""
    backend, request = run.dispatcher.home.backend, partial(VacuumRequest, tables=tables)
    while True:
        replies = [backend.ask(process, request) for process in run.wait(backend.holders())]
        try:
            return {table for each in replies for table in run.wait(each).skipped}
        except CrescandoError:
            if not any(each.done() and each.exception() for each in replies):
                raise
        run.check()
        time.sleep(RETRY_S)
