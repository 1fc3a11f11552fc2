"""Executes VACUUM, which removes deleted values from the memory and the files of every storage process."""

from collections.abc import Mapping
from functools import partial

from crescando.client.futures.waiting import block_all
from crescando.common.clock import time
from crescando.common.logs import get_logger
from crescando.common.threads import Future
from crescando.query.execute.running import StatementRun
from crescando.roles.protocol.vacuum import VacuumReply, VacuumRequest
from crescando.sql.tree import Node
from crescando.types import ProcessId

logger = get_logger(__name__)

POLL_S = 0.25


def vacuum(run: StatementRun, node: Node) -> None:
    """Vacuum the named tables, or all. It changes no rows, so it is not part of a transaction."""
    session = run.dispatcher.home
    if session.is_read_only:
        return
    backend = session.backend
    named = {each.args.get("stored") for each in node.args.get("expressions", ())}
    tables = [
        each for each in run.wait(backend.catalog.refresh()).values() if not (each.view or each.is_hidden)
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
        replies = {
            process: backend.out_of_band.ask(process, request)
            for process in run.wait(backend.config.holders())
        }
        _wait_for_all(run, replies)
        if not any(each.exception() for each in replies.values()):
            return {table for each in replies.values() for table in each.result().skipped}
        run.check()
        time.sleep(POLL_S)


def _wait_for_all(run: StatementRun, replies: Mapping[ProcessId, Future[VacuumReply]]) -> None:
    """The work grows with the tables, so the default timeout runs only while a process is silent."""
    session = run.dispatcher.home
    has_default_timeout = run.timeout_s == session.timeout_s
    while not block_all(replies.values(), POLL_S):
        probes = [
            session.backend.out_of_band.ask_room(process)
            for process, reply in replies.items()
            if not reply.done()
        ]
        if block_all(probes, run.left_s) and has_default_timeout:
            run.restart_deadline()
        run.check_query()
