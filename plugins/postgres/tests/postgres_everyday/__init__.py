"""Generates statements on the types and functions of each family, and compares two servers exactly.

A module of this package describes a family:

- ``SETUP``: optional DDL, as a list of statements.
- ``SAMPLES``: inputs by type. The key ``"name=type"`` gives a further set for a type.
- ``FORMS``: one expression per line, in which ``<name>`` stands for a sample. Each is tried on constants,
  parameters and columns, in the scan, in DuckDB and through a view. A line that starts with SELECT, WITH,
  INSERT, UPDATE or DELETE is a whole statement, in which ``<name>`` is a column of the table ``<>``
  (with the key ``id``), ``<name#1>`` is always the same column, and ``<name!>`` is a constant.

Values are compared in their text form, together with the names and types of columns, or the SQLSTATE.
"""

import re
from importlib import import_module
from pkgutil import iter_modules
from random import Random

import psycopg

FAMILIES = [each.name for each in iter_modules(__path__) if not each.name.startswith("_")]
N_ROWS, N_COPIES = 40, 2

_SLOT = re.compile(r"<([a-z][\w(),\[\]]*)(!|#\d)?>")
_STATEMENT = re.compile(r"(SELECT|WITH|INSERT|UPDATE|DELETE) ")
_PLACES = {
    "constants": "SELECT {}",
    "parameters": "SELECT {}",
    "key": "SELECT {} FROM <> WHERE id = {n}",
    "scan": "SELECT {} FROM <> WHERE id % 8 = {n} % 8 ORDER BY id",
    "filter": "SELECT count(*) FROM <> WHERE ({}) IS NULL",
    "duckdb": "SELECT {}, row_number() OVER (ORDER BY id) FROM <> WHERE id IN ({n}, {n} + 1) ORDER BY id",
    "view": "CREATE VIEW <>_view AS SELECT {} AS x FROM <> WHERE id = {n}",
}
_WEIGHTS = 6, 3, 4, 4, 1, 3, 1


def _quoted(sample):
    return "NULL" if sample is None else "'" + sample.replace("'", "''") + "'"


class Family:
    """The table and the statements of one module."""

    def __init__(self, name):
        module = import_module(f"{__name__}.{name}")
        self.table, self._setup = f"of_{name}", getattr(module, "SETUP", [])
        self.forms = [line.strip() for line in module.FORMS.splitlines() if line.strip()]
        self._samples = {
            key.partition("=")[0]: (n, key.rpartition("=")[2], [*values, None])
            for n, (key, values) in enumerate(module.SAMPLES.items())
        }

    def create(self, connection):
        random, names, columns = Random(0), ["id integer PRIMARY KEY"], [map(str, range(N_ROWS))]
        for n, kind, values in self._samples.values():
            for copy in range(1, N_COPIES + 1):
                names.append(f"c{n}_{copy} {kind}")
                columns.append(map(_quoted, random.sample(values * -(-N_ROWS // len(values)), N_ROWS)))
        rows = ", ".join(f"({', '.join(row)})" for row in zip(*columns, strict=True))
        for each in self._setup:
            connection.execute(each)
        connection.execute(f"CREATE TABLE {self.table} ({', '.join(names)})")
        connection.execute(f"INSERT INTO {self.table} VALUES {rows}")

    def statement(self, seed):
        """Return a statement and its parameters. Consecutive seeds take the forms in turn."""
        random, form, parameters = Random(seed), self.forms[seed % len(self.forms)], []
        place = "" if _STATEMENT.match(form) else random.choices(list(_PLACES), _WEIGHTS)[0]

        def fill(slot):
            if slot[1] not in self._samples:
                return slot[0]
            n, kind, values = self._samples[slot[1]]
            if place == "parameters":
                parameters.append(random.choice(values))
                return f"(${len(parameters)}::{kind})"
            if place == "constants" or slot[2] == "!" or (place and random.random() < 0.2):
                return f"({_quoted(random.choice(values))}::{kind})"
            return f"c{n}_{slot[2][1] if slot[2] else random.randint(1, N_COPIES)}"

        if place:
            frame = _PLACES[place].replace("<>", self.table)
            return frame.format(_SLOT.sub(fill, form), n=random.randrange(N_ROWS)), parameters
        return _SLOT.sub(fill, re.sub(r"\b(FROM|JOIN|INTO|UPDATE) <>", rf"\1 {self.table}", form)), parameters

    def differences(self, ours, referee, seeds):
        for seed in seeds:
            statement = self.statement(seed)
            if not agree(statement[0], a := outcome(ours, *statement), b := outcome(referee, *statement)):
                yield f"{seed}: {statement[0]} {statement[1]}\n    ours: {a!r:.600}\n  theirs: {b!r:.600}"


def outcome(connection, statement, parameters=(), *, is_kept=False):
    """Return the error of a statement, or its columns and rows. Its effects are undone, unless `is_kept`."""
    cursor = psycopg.RawCursor(connection)
    try:
        if statement.startswith("CREATE VIEW"):
            cursor.execute(statement)
            found = outcome(connection, f"SELECT * FROM {statement.split()[2]}")
            cursor.execute(f"DROP VIEW {statement.split()[2]}")
            return found
        is_query = statement.startswith(("SELECT", "WITH"))
        if is_query or is_kept:
            cursor.execute(statement, parameters or None)
        else:
            with connection.transaction(force_rollback=True):
                cursor.execute(statement)
    except psycopg.Error as error:
        return error
    result = cursor.pgresult
    rows = [[result.get_value(i, n) for n in range(result.nfields)] for i in range(result.ntuples)]
    # Each server numbers the types that users create in its own way.
    columns = [(result.fname(n), min(result.ftype(n), 16_384)) for n in range(result.nfields)]
    return columns, rows if is_query else sorted(rows, key=repr)


def agree(statement, ours, theirs):
    """Compare two outcomes. If several rows fail, each server may report the data exception of another."""
    if not (isinstance(ours, Exception) and isinstance(theirs, Exception)):
        return ours == theirs
    has_rows = " of_" in statement and "WHERE id = " not in statement
    return ours.sqlstate == theirs.sqlstate or (has_rows and ours.sqlstate[:2] == theirs.sqlstate[:2] == "22")
