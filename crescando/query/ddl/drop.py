"""DROP TABLE, DROP VIEW and TRUNCATE."""

from crescando.client.alteration.changes import drop_tables
from crescando.errors import RefusedError, UnknownTableError
from crescando.query.ddl.changes import base_table
from crescando.query.ddl.sequences import change_sequence
from crescando.query.ddl.truncation import truncate_tables, truncated
from crescando.query.execute.running import StatementRun
from crescando.query.views import drop_views
from crescando.sql.tree import Node, Parsed


def drop_table(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP TABLE."""
    while names := _tables(run, parsed.tree):
        run.check()
        try:
            drop_tables(run.dispatcher, names, parsed.tree.args["cascades"], run.left_s)
            return
        except RefusedError, UnknownTableError:
            # Another session may have dropped one of them first.
            if _tables(run, parsed.tree) == names:
                raise


def drop_view(run: StatementRun, parsed: Parsed) -> None:
    """Execute DROP VIEW."""
    names, args = [each.name for each in parsed.tree.expressions], parsed.tree.args
    drop_views(run, names, may_be_missing=args["may_be_missing"], cascade=args["cascades"])


def truncate(run: StatementRun, parsed: Parsed) -> None:
    """Execute TRUNCATE."""
    names, args = _tables(run, parsed.tree), parsed.tree.args
    run.check()
    truncate_tables(run.dispatcher, names, args["cascades"], args["restarts"], run.left_s)
    if args["restarts"]:
        tables = truncated(run.dispatcher.backend.catalog.tables, names, args["cascades"])
        for name in (each for table in tables for column in table.columns for each in column.owns):
            change_sequence(run, name, {"restart": None}, may_be_missing=True)


def _tables(run: StatementRun, node: Node) -> list[str]:
    catalog = run.catalog()
    names = dict.fromkeys(each.name for each in node.expressions)
    return [base_table(x, catalog).name for x in names if x in catalog or not node.args.get("may_be_missing")]
