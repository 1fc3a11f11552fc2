"""Stores the changes of roles, owners and privileges, which the PostgreSQL server parses and authorizes."""

from msgspec.structs import replace

from crescando.catalog.namespaces import new_entry
from crescando.client.alteration.attempts import SchemaChange
from crescando.client.execution.dispatcher import Catalog
from crescando.query.ddl.schemas import create_entry
from crescando.query.ddl.user_types import commit_catalog
from crescando.query.execute.running import StatementRun
from crescando.sql.tree import Parsed


def set_access(run: StatementRun, parsed: Parsed) -> None:
    """Apply the statement's value, a function that returns the entries to change in a catalog."""
    run.dispatcher.before_ddl(None)
    change = SchemaChange(run.dispatcher, run.left_s, "the change of roles or privileges")

    def attempt(catalog: Catalog) -> None:
        before, changed = dict(catalog), {each.name: each for each in parsed.tree.value(catalog)}
        # A Redefine cannot add an entry. An empty one means the same as none, so the change stays atomic.
        for name in changed.keys() - catalog.keys():
            new = changed[name]
            before[name] = create_entry(run, new_entry(name, new.namespace))
            if before[name].acls or before[name].options or before[name].owner:
                return attempt(run.catalog())  # Another session has already changed it.
            changed[name] = replace(before[name], owner=new.owner, acls=new.acls, options=new.options)
        return commit_catalog(run, change, before, before | changed)

    change.run(attempt)
