"""Decide whether an invalid field fails a COPY or, with ``ON_ERROR ignore``, only loses its row."""

from collections.abc import Callable, Sequence
from typing import NamedTuple

from crescando.catalog.datatypes.registry import StoreLimitError, is_invalid_input
from crescando.sql.parser.copy import Copy
from crescando.sql.postgres.inputs.invalid import quoted
from crescando_postgres.copy.splitting import Absent, Field
from crescando_postgres.errors import PgError

_BAD_ENCODING, _BAD_FORMAT, _NULL_VIOLATION = "22021", "22P04", "23502"
_REASON = "due to data type incompatibility"
_NOT_SKIPPED = "PostgreSQL may accept this value, so ON_ERROR does not skip it."


class Failure(NamedTuple):
    """The error of one field in a block. `column` is empty if the COPY omits the column."""

    row: int
    error: PgError
    column: str = ""
    field: Field = None

    @property
    def stage(self) -> int:
        """When PostgreSQL finds the error: as it splits the row (0), converts it (1) or inserts it (2)."""
        if self.error.sqlstate == _BAD_ENCODING or self.field is Absent.DEFAULT:
            return 0
        return 2 if self.error.sqlstate == _NULL_VIOLATION else 1

    @property
    def is_invalid_value(self) -> bool:
        """Whether the column's type rejects the value, as opposed to one that the store does not support."""
        return is_invalid_input(self.error) and self.error.sqlstate not in (_BAD_ENCODING, _BAD_FORMAT)

    @property
    def shown(self) -> str:
        """The end of a message that quotes the value, if there is one."""
        if not isinstance(self.field, bytes):
            return ""
        return f": {quoted(self.field[:500].decode(errors='replace'))}"


class Rejections:
    """Counts the rows that one COPY skips, and reports them to `notify`."""

    def __init__(self, copy: Copy, table: str, notify: Callable[[PgError], None]) -> None:
        self._copy, self._table, self._notify = copy, table, notify
        self._n_skipped = 0

    def skipped_rows(self, failures: Sequence[Failure], line_of: Callable[[int], int]) -> list[int]:
        """Return the rows of a block to skip, or raise the first error that fails the COPY.

        `failures` are in the order of the columns. Only the first of each row counts: for a NOT NULL
        column and an integer, ``\\N,x`` is skipped, since constraints are checked after the conversion.
        """
        skipped: list[int] = []
        for failure in sorted(failures, key=lambda each: (each.row, each.stage)):
            if skipped and skipped[-1] == failure.row:
                continue
            if not (self._copy.skips_errors and failure.is_invalid_value):
                if self._copy.skips_errors and isinstance(failure.error, StoreLimitError):
                    failure.error.hint = f"{_NOT_SKIPPED} {failure.error.hint}".rstrip()
                raise self.error_of(failure, line_of(failure.row))
            self._skip(failure, line_of)
            skipped.append(failure.row)
        return skipped

    def _skip(self, failure: Failure, line_of: Callable[[int], int]) -> None:
        self._n_skipped += 1
        if self._copy.log_verbosity == "verbose":
            place = f'at line {line_of(failure.row)} for column "{failure.column}"{failure.shown}'
            self._notice(f"skipping row {_REASON} {place}", context=f"COPY {self._table}")
        limit = self._copy.reject_limit
        if limit is not None and self._n_skipped > limit:
            error = PgError("22P02", f"skipped more than REJECT_LIMIT ({limit}) rows {_REASON}")
            raise self.error_of(failure._replace(error=error), line_of(failure.row))

    def error_of(self, failure: Failure, line: int) -> PgError:
        """Return the error of a failure, with its place in the input."""
        column = f", column {failure.column}{failure.shown}" if failure.column else ""
        failure.error.context = f"COPY {self._table}, line {line}{column}"
        return failure.error

    def report_total(self) -> None:
        """Report how many rows were skipped, if any."""
        if self._n_skipped and self._copy.log_verbosity != "silent":
            rows = "1 row was" if self._n_skipped == 1 else f"{self._n_skipped} rows were"
            self._notice(f"{rows} skipped {_REASON}")

    def _notice(self, message: str, context: str = "") -> None:
        self._notify(PgError("00000", message, context=context, severity="NOTICE"))
