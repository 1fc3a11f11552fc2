"""Gives an embedded session the interface of psycopg, so that comparisons of the server can use it."""

from contextlib import contextmanager, suppress
from typing import NamedTuple

import numpy as np
import psycopg

from crescando.client.data.answer import Answer
from crescando.errors import CrescandoError
from crescando.schema import DataType
from crescando.sql.postgres.fields import oid_of
from crescando.sql.postgres.statements import Statement
from tests.sql.scripts import split_statements

_COUNTED = ("SELECT", "INSERT", "UPDATE", "DELETE", "MERGE")


class Column(NamedTuple):
    name: str
    type_code: int


class Cursor:
    """The result of a statement. Its tag is derived from the statement's verb and the count of rows."""

    def __init__(self, sql, result):
        answer = result if isinstance(result, Answer) else getattr(result, "returned", None)
        self.description, self._rows = None, []
        if answer is not None:
            self.description = list(map(Column, answer.names, map(oid_of, answer.types)))
            self._rows = [tuple(map(_as_loaded, row, answer.types)) for row in answer.rows()]
        self.statusmessage = tag = Statement(sql).tag
        if tag in _COUNTED:
            count = getattr(result, "affected", 0) if answer is None else len(answer)
            self.statusmessage = f"{tag} 0 {count}" if tag == "INSERT" else f"{tag} {count}"

    def fetchall(self):
        return self._rows


def _as_loaded(value, kind):
    """psycopg reads a ``real`` from its shortest digits."""
    if isinstance(value, list):
        return [_as_loaded(each, kind.descriptor.element) for each in value]
    return float(str(np.float32(value))) if kind is DataType.FLOAT32 and value is not None else value


class EmbeddedConnection:
    """Sends statements to ``store.sql``, and raises psycopg's class for the SQLSTATE of an error."""

    def __init__(self, store):
        self._store = store

    def execute(self, script, parameters=None):
        try:
            return [
                Cursor(each, self._store.sql(each, parameters or ())) for each in split_statements(script)
            ][-1]
        except CrescandoError as error:
            raise psycopg.errors.lookup(error.sqlstate)(str(error)) from error

    def rollback(self):
        with suppress(psycopg.errors.NoActiveSqlTransaction):
            self.execute("ROLLBACK")

    @contextmanager
    def transaction(self, *, force_rollback=False):
        self.execute("BEGIN")
        try:
            yield
            self.execute("ROLLBACK" if force_rollback else "COMMIT")
        except BaseException:
            self.rollback()
            raise
