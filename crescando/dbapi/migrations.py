"""The one addition to Alembic's support for PostgreSQL. Importing this module registers it."""
# mypy: allow-untyped-calls

from typing import Any

from alembic.autogenerate import comparators
from sqlalchemy import Identity

from crescando.dbapi.reflection import ReflectingDialect


@comparators.dispatch_for("table")
def _keep_identities(context: Any, changes: Any, schema: Any, name: Any, stored: Any, model: Any) -> None:
    """Keep autogenerate from dropping the identity of an autoincrement key, where it expects SERIAL.

    Releases up to 0.8.0 declared such keys as identities, and ``crescando convert`` does so too.
    """
    if not isinstance(context.dialect, ReflectingDialect) or stored is None or model is None:
        return
    key = model.autoincrement_column
    if key is None or key.server_default is not None:
        return
    for change in list(changes.ops):
        is_identity = isinstance(getattr(change, "existing_server_default", None), Identity)
        if is_identity and change.column_name == key.name:
            change.modify_server_default = False
            if not change.has_changes():
                changes.ops.remove(change)
