"""DROP TABLE, DROP VIEW and TRUNCATE."""

from __future__ import annotations

from crescando.catalog.sequences import sequences_of, used_sequences
from crescando.client.alteration.changes import drop_tables
from crescando.errors import Refused, RefusedError, UnknownTableError
from crescando.query.ddl.changes import base_table, is_among, name_of
from crescando.query.ddl.sequences import change_sequence
from crescando.query.ddl.truncation import truncate_tables, truncated
from crescando.query.execute.running import StatementRun
from crescando.query.views import drop_views
from crescando.sql.tree import Node, Parsed


def drop_table(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP TABLE."""
    while names := _tables(run, parsed.tree):
        run.check()
        if parsed.tree.args["cascades"]:
            _disown_shared(run, parsed, names)
        try:
            drop_tables(run.dispatcher, names, parsed.tree.args["cascades"], run.left_s)
            return
        except (RefusedError, UnknownTableError) as error:
            is_shared = (
                isinstance(error, RefusedError) and Refused.of(error.reason) is Refused.SEQUENCE_IN_USE
            )
            if is_shared and _disown_shared(run, parsed, names):
                continue
            # Another session may have dropped one of them first.
            if _tables(run, parsed.tree) == names:
                raise


def _disown_shared(run: StatementRun, parsed: Parsed, names: list[str]) -> bool:
    """In the store's dialect, preserve the sequences that other tables use. Return whether there were any."""
    if parsed.source is not None:
        return False
    tables = [each for each in run.catalog().values() if not each.view]
    used = {name for each in tables if each.name not in names for name in used_sequences(each)}
    shared = [
        x for x in sequences_of(tables) if x.host.name in names and x.name in used and x.column.is_serial
    ]
    for each in shared:
        change_sequence(run, each.name, {"owner": ()})
    return bool(shared)


def drop_view(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP VIEW."""
    names, args = list(map(name_of, parsed.tree.expressions)), parsed.tree.args
    drop_views(run, names, may_be_missing=args["may_be_missing"], cascade=args["cascades"])


def truncate(run: StatementRun, parsed: Parsed) -> None:
    """Execute TRUNCATE."""
    names, args = _tables(run, parsed.tree), parsed.tree.args
    run.check()
    truncate_tables(run.dispatcher, names, args["cascades"], args["restarts"], run.left_s)
    if args["restarts"]:
        tables = truncated(run.dispatcher.backend.catalog(), names, args["cascades"])
        for name in (each for table in tables for column in table.columns for each in column.owns):
            change_sequence(run, name, {"restart": None}, may_be_missing=True)


def _tables(run: StatementRun, node: Node) -> list[str]:
    catalog = run.catalog()
    found = [x for x in node.expressions if not node.args.get("may_be_missing") or is_among(x, catalog)]
    return list(dict.fromkeys(base_table(name_of(each), catalog).name for each in found))
