"""Executes COMMENT."""

from msgspec.structs import replace

from crescando.client.alteration.attempts import SchemaChange
from crescando.client.execution.dispatcher import Catalog
from crescando.errors import RefusedError
from crescando.query.ddl.user_types import commit_catalog
from crescando.query.execute.running import StatementRun, verified
from crescando.sql.tree import Parsed

COMMENTS_BYTES_MAX = 1 << 20
"""For one entry and its parts together, since every process holds the catalog."""


def set_comment(run: StatementRun, parsed: Parsed) -> None:
    """Set a comment, or remove it if it is empty."""
    run.dispatcher.before_ddl(None)
    bound, comment = parsed.tree.value
    change = SchemaChange(run.dispatcher, run.left_s, f"the comment on {bound.stored_name!r}")

    def attempt(catalog: Catalog) -> None:
        old = verified(catalog, run.planned_for).get(bound.name, bound)
        comments = [each for each in old.comments if each[:2] != comment[:2]]
        # An empty comment overrides the built-in one of a schema or database.
        if comment[2] or old.kind in ("schema", "database"):
            comments.append(comment)
        if sum(len(each[2].encode()) for each in comments) > COMMENTS_BYTES_MAX:
            problem = f"the comments on {old.kind} {old.stored_name!r} exceed {COMMENTS_BYTES_MAX:,} bytes"
            raise RefusedError(f"{problem}; shorten them", sqlstate="54000")
        new = replace(old, comments=tuple(sorted(comments)))
        if new.name in catalog:
            commit_catalog(run, change, catalog, {**catalog, new.name: new})
            return
        try:
            run.wait(change.backend.ddl.create_table(new))
        except RefusedError:
            verified(run.catalog(), run.planned_for)  # Another session may have created the entry.
            raise

    change.run(attempt)
