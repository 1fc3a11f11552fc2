"""What the statements on roles and privileges have in common."""

from collections.abc import Callable
from dataclasses import dataclass
from typing import TYPE_CHECKING

from crescando.catalog.access import EVERYONE
from crescando.schema import TableSchema
from crescando.sql.parser.cursor import Cursor
from crescando_postgres.access.privileges import Rights
from crescando_postgres.access.roles import MAIN, Catalog, Role
from crescando_postgres.errors import PgError

if TYPE_CHECKING:
    from crescando_postgres.session.settings import Settings

OWN_ROLES = ("current_user", "current_role", "session_user")


class Edit(Rights):
    """One attempt at a statement, which is authorized against the catalog that it changes."""

    def __init__(self, catalog: Catalog, settings: Settings) -> None:
        super().__init__(catalog, settings.path.role or MAIN)
        self.settings, self.path = settings, settings.path
        self.changed: dict[str, TableSchema] = {}
        self.warnings: list[PgError] = []

    def latest(self, entry: TableSchema) -> TableSchema:
        """Return an entry with the changes so far."""
        return self.changed.get(entry.name, entry)

    def put(self, entry: TableSchema) -> None:
        self.changed[entry.name] = entry

    def find(self, name: str) -> Role | None:
        """Return the role that a name or one of `OWN_ROLES` means."""
        if name in OWN_ROLES:
            return self.roles.by_oid.get(
                (self.settings.session_role or MAIN) if name == "session_user" else self.oid
            )
        return self.roles.by_name.get(name)

    def role(self, name: str) -> Role:
        return self.find(name) or self.roles.required(name)

    def grantee(self, name: str) -> int:
        return EVERYONE if name == "public" else self.role(name).oid


@dataclass(frozen=True, slots=True)
class AccessCommand:
    """A parsed statement. `may_revoke` is false if no role can lose a privilege by it."""

    tag: str
    apply: Callable[[Edit], None]
    may_revoke: bool = True


def read_role(cursor: Cursor) -> str:
    return cursor.accept(*OWN_ROLES) or cursor.identifier().name


def read_roles(cursor: Cursor) -> list[str]:
    def read() -> str:
        cursor.accept("group")
        return read_role(cursor)

    return cursor.listed(read)
