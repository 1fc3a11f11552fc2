"""Records the signatures of the function plug-ins that a view calls, and checks them when it is opened.

The view's column types, and the casts and operators in its stored query, are right only for those signatures.
"""

import json

from crescando.catalog.names import CALLED_PLUGINS
from crescando.catalog.sources import with_option
from crescando.compute.functions import plugins
from crescando.query.logical.errors import ViewError
from crescando.schema import TableSchema
from crescando.sql.tree import Node


class ViewFunctionError(ViewError):
    """A function plug-in that a view calls is missing, or has other types."""


def with_signatures(view: TableSchema, query: Node) -> TableSchema:
    """Record the plug-ins of a view's query, which must have been bound so that they are imported."""
    names = {each.this for each in query.walk() if each.key == "function"} & plugins.EVER_DEFINED
    signatures = {name: x.declared_types for name in sorted(names) if (x := plugins.named(name))}
    return with_option(view, CALLED_PLUGINS, json.dumps(signatures)) if signatures else view


def require_signatures(view: TableSchema) -> None:
    """Raise `ViewFunctionError` unless this process has the plug-ins with which a view was created."""
    if not (recorded := dict(view.options).get(CALLED_PLUGINS)):
        return
    for name, expected in json.loads(recorded).items():
        subject = f"view {view.name!r} calls function plug-in {name!r} as {expected}"
        if (function := plugins.named(name)) is None:
            raise ViewFunctionError(
                f"{subject}, but the function is missing; restore it with crescando.create_function() "
                "or by installing its package, or drop the view",
                sqlstate="42883",
            )
        if (actual := function.declared_types) != expected:
            raise ViewFunctionError(
                f"{subject}, but the function is now {actual}; restore its former types, "
                "or drop the view and create it again",
                sqlstate="42804",
            )
