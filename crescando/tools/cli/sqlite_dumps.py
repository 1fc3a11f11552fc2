"""The conventions of SQLite's ``.dump``: suspended foreign keys, one transaction, and internal tables."""

import re
from collections.abc import Callable

from crescando import Session, TableSchema
from crescando.catalog.constraints import ForeignKey
from crescando.errors import CrescandoError, StatementError
from crescando.query.ddl.rendering import entry_name, written_name
from crescando.query.postgres.quotes import requoted
from crescando.sql.dialects import POSTGRES
from crescando.sql.lexicon import STRING
from crescando.sql.parser.cursor import Cursor
from crescando.tools.cli.scripts import keyword

_FOREIGN_KEYS = re.compile(r"(?i)pragma\s+foreign_keys\s*=\s*(?:(off|false|no|0)|on|true|yes|1)")
_COUNTER = re.compile(rf'(?i)insert into "?sqlite_sequence"? values ?\(({STRING}), ?([0-9]{{1,19}})\)')
_INTERNAL = re.compile(
    r'(?i)(?:delete from|create table(?: if not exists)?) "?sqlite_sequence\b'
    r'|insert into "?sqlite_stat[1-4]\b|analyze "?sqlite_(?:master|schema)\b'
)

_COMMIT_BYTES = 8 << 20
"""A dump commits after about this much input, which bounds the writes that the client buffers."""


class SqliteDump:
    """The state between ``PRAGMA foreign_keys=OFF`` and the end of a script."""

    def __init__(self, session: Session, schemas: Callable[[], dict[str, TableSchema]]) -> None:
        self._session, self._schemas = session, schemas
        self._is_active = False
        self._suspended: set[tuple[str, tuple[str, ...]]] = set()
        self._n_bytes: int | None = None  # Counted once DDL has divided the transaction.

    def execute(self, statement: str) -> bool:
        """Run a statement if a dump needs it treated specially, and return whether it did."""
        if found := _FOREIGN_KEYS.fullmatch(statement):
            if found[1]:
                self._is_active = True
            elif not self._session.in_transaction:  # As in SQLite.
                self.finish()
        elif found := _COUNTER.fullmatch(statement):
            self._restart(found[1][1:-1].replace("''", "'"), int(found[2]) + 1)
        elif _INTERNAL.match(statement):
            return not any(name.lower().startswith("sqlite_") for name in self._schemas())
        elif self._is_active and keyword(statement) in ("CREATE", "ALTER", "DROP"):
            self._define(statement)
        else:
            return False
        return True

    @property
    def is_active(self) -> bool:
        """Whether the script is between the PRAGMA and its end."""
        return self._is_active

    def prepare(self, statement: str) -> None:
        """Commit before an INSERT if the dump's transaction has grown large."""
        if not self._session.in_transaction:
            self._n_bytes = None
        if self._is_active and self._n_bytes is not None and keyword(statement) == "INSERT":
            self._n_bytes += len(statement) + 512
            if self._n_bytes > _COMMIT_BYTES:
                self._session.sql("COMMIT")
                self._begin()

    def finish(self) -> None:
        """Enforce the suspended foreign keys. Raise `StatementError` for those that the rows violate."""
        suspended, self._suspended, self._is_active = self._suspended, set(), False
        problems = []
        for schema in self._schemas().values() if suspended else ():
            for key in schema.constraints:
                if (key.name, key.columns) in suspended and not key.is_enforced:
                    try:
                        self._set_enforcement(schema, [key.name], "ENFORCED")
                    except CrescandoError as error:
                        problems.append(f"foreign key {key.name!r} remains NOT ENFORCED: {error}")
        if problems:
            raise StatementError("\n".join(problems))

    def _restart(self, table: str, value: int) -> None:
        if (schema := self._schemas().get(table)) is None:
            return
        for name in (each.name for each in schema.columns if each.identity):
            action = f"ALTER COLUMN {written_name(name)} RESTART WITH {value}"
            self._define(f"ALTER TABLE {entry_name(schema)} {action}")

    def _define(self, statement: str) -> None:
        """Run DDL outside the transaction, so that a large dump can commit in parts; see `prepare`."""
        is_divided = self._is_active and self._session.in_transaction
        if is_divided:
            self._session.sql("COMMIT")
        try:
            name = _created_table(statement)
            is_new = name is not None and name.lower() not in map(str.lower, self._session.tables())
            self._session.sql(statement)
            # Only the script's own tables are affected: other sessions rely on the constraints of the rest.
            if name is not None and is_new and (schema := self._schemas().get(name)):
                keys = [each for each in schema.enforced if isinstance(each, ForeignKey)]
                self._suspended.update((each.name, each.columns) for each in keys)
                self._set_enforcement(schema, [each.name for each in keys], "NOT ENFORCED")
        finally:
            if is_divided:
                self._begin()

    def _begin(self) -> None:
        self._session.sql("BEGIN")
        self._n_bytes = 0

    def _set_enforcement(self, schema: TableSchema, names: list[str], state: str) -> None:
        if names:
            actions = ", ".join(f"ALTER CONSTRAINT {written_name(each)} {state}" for each in names)
            self._session.sql(f"ALTER TABLE {entry_name(schema)} {actions}")


def _created_table(statement: str) -> str | None:
    cursor = Cursor.of(requoted(statement), POSTGRES)
    return cursor.label() if cursor.accept("create table if not exists", "create table") else None
