"""The exceptions raised by crescando.

All derive from `CrescandoError`. A `StatementError` means that the statement is invalid and nothing
changed. An `OperationError` concerns a submitted operation: check its ``applied`` attribute before
retrying. A `TransportError` concerns connections or credentials.

All exceptions can be pickled.
"""

import re
from enum import Enum
from functools import cached_property
from string import Formatter
from typing import TYPE_CHECKING, Any, Literal, NamedTuple
from unicodedata import combining, east_asian_width

from crescando.common.lazy import lazy_import

if TYPE_CHECKING:
    from difflib import get_close_matches
else:
    lazy_import(globals(), "difflib", "get_close_matches")

Applied = Literal["yes", "no", "partial", "unknown"]


class CrescandoError(Exception):
    """The base class of all crescando errors.

    ``sqlstate`` is the five-character code that PostgreSQL uses for the condition. Each class has a default,
    which the keyword argument of that name overrides.
    """

    sqlstate: str = "XX000"

    _is_confirmed = False
    """Whether its statement has used the current catalog, so that planning it again would not help."""

    def __init__(self, *args: object, sqlstate: str | None = None) -> None:
        super().__init__(*args)
        if sqlstate is not None:
            self.sqlstate = sqlstate


class SpecError(CrescandoError):
    """A cluster setting, schema or administrative request is invalid."""

    sqlstate = "42P16"


class PluginError(SpecError):
    """A plug-in is missing, has another version, failed or lacks a capability. The message names it."""

    sqlstate = "38000"


class ClosedError(CrescandoError):
    """The store, session or handle has been closed."""

    sqlstate = "57P01"


_MESSAGE_CHARS_MAX = 4_000
"""Maximum length of an error message, which may quote a very long statement."""


class StatementError(CrescandoError):
    """The statement is invalid. It was not sent and nothing changed."""

    sqlstate = "42000"

    def __str__(self) -> str:
        return _truncated(super().__str__())


def _truncated(text: str) -> str:
    """Omit the middle of a long message."""
    if len(text) <= _MESSAGE_CHARS_MAX:
        return text
    return f"{text[: _MESSAGE_CHARS_MAX // 2]} … {text[-_MESSAGE_CHARS_MAX // 2 :]}"


def counted(n: int, noun: str) -> str:
    """Return a count and its noun for a message: ``1 row``, ``2 rows``."""
    return f"{n} {noun}" if n == 1 else f"{n} {noun}s"


def nearest_name(name: str, known: tuple[str, ...]) -> str | None:
    """Return the known name most similar to `name`, or None if none is close."""
    found = get_close_matches(name, known, n=1, cutoff=0.5)
    return found[0] if found else None


class UnknownTableError(StatementError):
    """The table does not exist. ``nearest`` holds the most similar name, or None.

    Parameters
    ----------
    table : str
        The name that was not found.
    known : tuple of str
        The existing tables.
    """

    sqlstate = "42P01"

    def __init__(self, table: str, known: tuple[str, ...] = ()) -> None:
        super().__init__(table, known)
        self.table = table
        self.nearest = nearest_name(table, known)

    def __str__(self) -> str:
        hint = f"; did you mean {self.nearest!r}?" if self.nearest else ""
        return Refused.NO_TABLE(table=self.table, hint=hint)


class UnknownColumnError(StatementError):
    """The column does not exist. ``nearest`` holds the most similar name, or None.

    Parameters
    ----------
    column : str
        The name that was not found.
    table : str
        The table's name.
    known : tuple of str
        The table's columns.
    hint : str
        A likely fix, appended to the message.
    """

    sqlstate = "42703"

    def __init__(self, column: str, table: str, known: tuple[str, ...] = (), hint: str = "") -> None:
        super().__init__(column, table, known)
        self.hint = hint
        self.column = column
        self.table = table
        self.nearest = nearest_name(column, known)

    def __str__(self) -> str:
        hint = f"; did you mean {self.nearest!r}?" if self.nearest else ""
        if self.hint:
            hint = f"{hint} Otherwise, {self.hint}" if hint else f"; {self.hint}"
        return Refused.NO_COLUMN(table=self.table, column=self.column, hint=hint)


class TableChangedError(StatementError):
    """A table was altered or dropped after the statement was planned. It had no effect; run it again."""

    sqlstate = "40001"

    def __init__(
        self, message: str = "a table of the statement has changed; nothing was written, retry"
    ) -> None:
        super().__init__(message)


class UnknownName(NamedTuple):
    """A table that a statement names in vain, or a `column` together with the `columns` that exist."""

    table: str
    column: str | None = None
    columns: tuple[str, ...] = ()


class PostgresError(StatementError):
    """An error of a SQL statement, with the fields of PostgreSQL's errors.

    ``position`` counts characters of the statement from 1; 0 means none. An error that a session raises also
    has the class of its condition, such as `UnknownTableError` or `SqlError`.
    """

    def __init__(
        self,
        sqlstate: str,
        message: str,
        *,
        detail: str = "",
        hint: str = "",
        position: int = 0,
        table: str = "",
        column: str = "",
        constraint: str = "",
        context: str = "",
        routine: str = "",
        severity: str = "ERROR",
        unknown: UnknownName | None = None,
    ) -> None:
        StatementError.__init__(self, sqlstate, message)  # A subclass's other base takes other arguments.
        self.sqlstate, self.message, self.severity = sqlstate, message, severity
        self.detail, self.hint, self.position = detail, hint, position
        self.table, self.column, self.constraint = table, column, constraint
        self.context, self.routine, self.unknown = context, routine, unknown

    def __str__(self) -> str:
        return self.message

    @staticmethod
    def of(error: PredicateError) -> PostgresError:
        """Return an error of a planner in this form. Only an `SqlError` points into the statement."""
        position = error.position + 1 if isinstance(error, SqlError) and error.position else 0
        return PostgresError(error.sqlstate, error.message[:4000], position=position)


class TypeMismatchError(StatementError):
    """A value, operator or function is used with an incompatible type.

    If it concerns a value for a column, ``column`` is its name and ``row`` the row's index, where known.
    """

    sqlstate = "42804"

    def __init__(
        self, *args: object, sqlstate: str | None = None, column: str = "", row: int | None = None
    ) -> None:
        super().__init__(*args, sqlstate=sqlstate)
        self.column, self.row, self.problem = column, row, str(self)

    @classmethod
    def of_value(
        cls, column: str, row: int | None, problem: str, sqlstate: str | None = None
    ) -> TypeMismatchError:
        """Return the error for a value that does not fit a column; ``problem`` omits the location."""
        location = f"column {column!r}" + ("" if row is None else f", row {row}")
        error = cls(f"{location}: {problem}", sqlstate=sqlstate, column=column, row=row)
        error.problem = problem
        return error


class PredicateError(StatementError):
    """An expression, clause or parameter list is malformed.

    Parameters
    ----------
    message : str
        The problem and its fix.
    text : str
        The SQL string, or a rendering of the expression.
    position : int or None
        The character offset in `text` at which the error was detected.
    """

    sqlstate = "42601"

    def __init__(
        self, message: str, text: str = "", position: int | None = None, sqlstate: str | None = None
    ) -> None:
        super().__init__(message, text, position, sqlstate=sqlstate)
        self.message = message
        self.text = text
        self.position = position

    def __str__(self) -> str:
        if self.position is None:
            return _truncated(self.message)
        start = max(0, self.position - 30)
        excerpt = self.text[start : self.position + 30]
        return f"{_truncated(self.message)} at position {self.position}: …{excerpt}…"


class SqlError(PredicateError):
    """An SQL statement is malformed. The message shows the line, with a caret at ``position``."""

    def __str__(self) -> str:
        return with_caret(self.message, self.text, self.position)


def with_caret(message: str, text: str, at: int | None) -> str:
    """Return a message, followed by the line of a statement with a caret at an offset, if there is one."""
    if at is None:
        return _truncated(message)
    before = text[max(text.rfind("\n", 0, at) + 1, at - 61) : at]
    after = text[at : at + 31].partition("\n")[0].rstrip()
    number = text.count("\n", 0, at) + 1
    head = _printable(f"LINE {number}: " + (before if len(before) <= 60 else "…" + before[1:]))
    tail = _printable(after if len(after) <= 30 else after[:30] + "…")
    width = sum(1 + (east_asian_width(each) in "WF") for each in head if not combining(each))
    return f"{_truncated(message)}\n{head}{tail}\n{' ' * width}^"


def _printable(text: str) -> str:
    return "".join(each if each.isprintable() else " " for each in text)


class NotSupportedError(SqlError):
    """An SQL statement uses a feature that is not supported. The message names it."""

    sqlstate = "0A000"


class KeyUpdateError(StatementError):
    """An engine received an update of a key column. The client executes such updates itself."""

    sqlstate = "0A000"


class FileError(CrescandoError):
    """A file cannot be loaded or exported. No table or file changed.

    Parameters
    ----------
    problem : str
        What is wrong, and how to fix it.
    line : int or None
        The line on which the row begins, counted from 1; for Parquet, the row number.
    column : str or None
        The column's name.
    path : str
        The file.
    unit : str
        What `line` counts: ``"line"`` or ``"row"``.
    """

    sqlstate = "22P04"

    def __init__(
        self,
        problem: str,
        line: int | None = None,
        column: str | None = None,
        path: str = "",
        unit: str = "line",
        sqlstate: str | None = None,
    ) -> None:
        super().__init__(problem, sqlstate=sqlstate)
        self.problem, self.line, self.column, self.path, self.unit = problem, line, column, path, unit

    def __str__(self) -> str:
        parts = self.path, self.line and f"{self.unit} {self.line}", self.column and f"column {self.column!r}"
        where = ", ".join(part for part in parts if part)
        return _truncated(f"{where}: {self.problem}" if where else self.problem)


class OperationError(CrescandoError):
    """A submitted operation failed, or its outcome is not fully known.

    ``applied`` reports whether it took effect: ``"yes"``, ``"no"``, ``"partial"`` or ``"unknown"``.
    """

    applied: Applied = "unknown"
    sqlstate = "58000"


class DeadlineError(OperationError):
    """A wait timed out. The operation may still take effect, unless ``applied`` is ``"no"``."""

    sqlstate = "57014"


class RefusedError(OperationError):
    """The cluster rejected the operation, and nothing changed.

    Parameters
    ----------
    reason : str
        The cause and its fix.
    """

    applied: Applied = "no"
    sqlstate = "55000"

    def __init__(self, reason: str, sqlstate: str | None = None) -> None:
        template = Refused.of(reason)
        super().__init__(reason, sqlstate=sqlstate or (template and template.sqlstate))
        self.reason = reason


OUTDATED = "a table was altered or dropped by another statement; retry"
"""The refusal of a redefinition that was prepared for other versions; part of the wire protocol."""

DROPPED = "table was dropped"
"""Prefix of the refusal of a request for a table that was dropped or rewritten; part of the wire protocol."""

LOCKED = "a table is locked by a schema change or a bulk load"
"""Prefix of the refusal of a write or DDL that has to wait for a lock; part of the wire protocol."""

SEALED = "a bulk load into table"
"""Prefix of the conflict of an insert with a load that is being committed; part of the wire protocol."""

NAME_LOCKED = "another session has locked this name"
"""The refusal of a named lock; part of the wire protocol."""

NAMED_LOCKS_FULL = "the cluster cannot hold more advisory locks"
"""Prefix of the refusal of one named lock too many; part of the wire protocol."""

MEMORY_FULL = "not enough memory for this write"
"""Prefix of the refusal that clients raise as `MemoryFullError`; part of the wire protocol."""


_NAME = r"""(?:'(?:[^'\\]|\\.)*'|"(?:[^"\\]|\\.)*")"""


class Refused(Enum):
    """The templates of the refusals that have a code of their own. Calling one fills in its fields.

    A router sends a refusal as a string, so a template's wording up to its first unquoted field is part of
    the wire protocol. A quoted field matches exactly one name, whose contents cannot select a template.
    """

    CHANGED = "40001", OUTDATED
    GONE = "40001", DROPPED
    BUSY = "40001", LOCKED
    NO_TABLE = "42P01", "table {table!r} does not exist{hint}"
    NO_COLUMN = "42703", "table {table!r} has no column {column!r}{hint}"
    TABLE_EXISTS = "42P07", "a table named {table!r} already exists"
    COLUMN_EXISTS = "42701", "column {column!r} of table {table!r} already exists; choose another name"
    INVALID_SCHEMA = "42P16", "invalid schema: {problem}"
    LOAD_INTO_VIEW = "42809", "{view!r} is a view; load the rows into one of its tables"
    FOLLOWED = (
        "25006",
        "table {table!r} follows another database and is read-only; change it there, or end the following",
    )
    KEY_TO_FOLLOWED = (
        "25006",
        "table {table!r} follows another database, so a foreign key to it cannot be enforced; omit the key",
    )
    TABLE_REFERENCED = (
        "2BP01",
        "table {target!r} cannot be dropped, because foreign key {key!r} of table {table!r} references it; "
        "drop that first, or use DROP TABLE ... CASCADE",
    )
    SEQUENCE_IN_USE = (
        "2BP01",
        "sequence {sequence!r} cannot be dropped, because {user!r} uses it; drop that default or view first, "
        "or use CASCADE",
    )
    KEY_WITHOUT_TARGET = (
        "42830",
        "foreign key {key!r} of table {table!r} needs a primary key or an enforced unique constraint on "
        "({columns}) of table {target!r}; declare one, or drop the foreign key first",
    )
    KEY_LENGTH = (
        "42830",
        "foreign key {key!r} of table {table!r} must have one column for each of ({columns})",
    )
    KEY_TYPES = (
        "42804",
        "foreign key {key!r} of table {table!r} cannot link column {column!r} ({type}) to {other!r} "
        "({other_type}) of table {target!r}; use the same type for both",
    )
    SOURCE_OF_VIEW = (
        "2BP01",
        "{kind} {table!r} cannot be dropped or renamed, because view {view!r} uses it; drop that view first, "
        "or use DROP ... CASCADE",
    )
    COLUMN_OF_VIEW = (
        "2BP01",
        "column {column!r} of {kind} {table!r} cannot be dropped or renamed, because view {view!r} uses it; "
        "drop that view first",
    )
    TYPE_IN_VIEW = (
        "0A000",
        "column {column!r} of {kind} {table!r} cannot change its type, because view {view!r} uses it; "
        "drop that view first",
    )

    def __init__(self, sqlstate: str, template: str) -> None:
        self.sqlstate, self.template = sqlstate, template

    def __call__(self, **fields: str) -> str:
        """Return the message."""
        return self.template.format(**fields)

    @cached_property
    def _pattern(self) -> re.Pattern[str]:
        pattern = ""
        for literal, field, _, conversion in Formatter().parse(self.template):
            pattern += re.escape(literal)
            if not conversion and field != "kind":
                break
            pattern += _NAME if conversion else "(?:table|view)"
        return re.compile(pattern)

    @classmethod
    def of(cls, reason: str) -> Refused | None:
        """Return the template from which a message was made, if any."""
        candidates = (each for each in cls if reason.startswith(each.template.partition("{")[0]))
        return next((each for each in candidates if each._pattern.match(reason)), None)


class MemoryFullError(RefusedError):
    """A replica has no memory for a write that adds data. Reads and deletes still work.

    ``applied`` is ``"no"``, or ``"partial"`` if a large insert was split and some parts were written.

    Parameters
    ----------
    reason : str
        The process that is short of memory, and the fix.
    affected : int
        The number of rows written by other parts of a split insert.
    """

    sqlstate = "53200"

    def __init__(self, reason: str, affected: int = 0) -> None:
        super().__init__(reason)
        self.affected = affected
        self.applied = "partial" if affected else "no"

    def __str__(self) -> str:
        written = f" (other parts of it wrote {counted(self.affected, 'row')})" if self.affected else ""
        return self.reason + written


class PluginRefusedError(RefusedError, PluginError):
    """The routing plug-in failed on the operation or cannot perform it. Nothing was applied."""

    sqlstate = PluginError.sqlstate


class FunctionUnavailableError(OperationError):
    """A storage node lacks a function plug-in that a query calls, or has another version of it."""

    # Not a `RefusedError`, after which the client would copy the tables of a join and hide the problem.
    applied: Applied = "no"
    sqlstate = "42883"


def is_contention(error: BaseException | None) -> bool:
    """Return whether a request was refused only because of a lock or a concurrent schema change."""
    return isinstance(error, RefusedError) and error.reason.startswith((LOCKED, OUTDATED, DROPPED))


def refusal_error(reason: str) -> RefusedError:
    """Return the exception for a router's refusal."""
    if reason.startswith("routing plug-in "):
        return PluginRefusedError(reason)
    return (MemoryFullError if reason.startswith(MEMORY_FULL) else RefusedError)(reason)


class ConflictError(OperationError):
    """A transaction could not be serialized and was rolled back. Run it again from the start."""

    applied: Applied = "no"
    sqlstate = "40001"


class DeadlockError(ConflictError):
    """Transactions waited for each other's row locks. This one was rolled back; run it again."""

    sqlstate = "40P01"

    _cycle: tuple[Any, ...] = ()
    """The `locking.queues.Activity` of each waiter, beginning with this one."""


class LockNotAvailableError(StatementError):
    """A row lock was not granted in time, or at once with NOWAIT. The transaction can continue."""

    sqlstate = "55P03"


class ReadOnlyError(StatementError):
    """A write or DDL statement was issued in a read-only transaction. The transaction can continue."""

    sqlstate = "25006"


class TableInUseError(StatementError):
    """A transaction with uncommitted writes tried to alter or drop a table that it has used."""

    sqlstate = "25001"


class UnknownSavepointError(StatementError):
    """The transaction has no savepoint of that name. The transaction can continue."""

    sqlstate = "3B001"


class TransactionTooLargeError(OperationError):
    """A transaction exceeds a size limit. The message names it, and nothing was written."""

    applied: Applied = "no"
    sqlstate = "54000"


class LostError(OperationError):
    """Too many replicas of a key range failed before confirming the operation. Its outcome is unknown."""

    sqlstate = "40003"


class CountUnknownError(OperationError):
    """A write is durable, but its row counts are no longer available.

    The replicas that knew the counts have failed or discarded them. The write is executed exactly once,
    so do not retry it. Some or all of its rows may have been rejected.

    Parameters
    ----------
    reason : str
        Why the counts are unavailable.
    """

    applied: Applied = "yes"
    sqlstate = "40003"

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"the write is durable, but its row count is no longer available: {self.reason}"


class ReturnedLostError(OperationError):
    """A write is durable, but its ``returning`` rows were lost in transit, and replicas had no room for them.

    Parameters
    ----------
    affected : int
        The number of rows written.
    limit : int
        The bytes of returned rows that a replica retains for one client.
    """

    applied: Applied = "yes"
    sqlstate = "40003"

    def __init__(self, affected: int, limit: int) -> None:
        super().__init__(affected, limit)
        self.affected = affected
        self.limit = limit

    def __str__(self) -> str:
        return (
            f"the write is durable and affected {counted(self.affected, 'row')}, but its returned rows "
            f"were lost with a connection, and replicas retain only {self.limit >> 20} MiB per client; "
            "keep fewer such writes in flight"
        )


class RowsRejectedError(OperationError):
    """An assignment or constraint failed on some rows. The write had no effect, and ``applied`` is ``"no"``.

    With ``atomic_statements=False``, its other rows may have been written; ``applied`` is then ``"partial"``.

    Parameters
    ----------
    affected : int
        The number of rows written.
    rejected : int
        The number of rows rejected.
    key : tuple
        The smallest rejected key.
    cause : str
        Why that row was rejected.
    """

    applied: Applied = "no"
    sqlstate = "22000"

    def __init__(
        self, affected: int, rejected: int, key: tuple[object, ...], cause: str, sqlstate: str | None = None
    ) -> None:
        super().__init__(affected, rejected, key, cause, sqlstate=sqlstate)
        if affected:
            self.applied = "partial"
        self.affected = affected
        self.rejected = rejected
        self.key = key
        self.cause = cause

    def __str__(self) -> str:
        rows = "row was" if self.rejected == 1 else "rows were"
        return (
            f"{self.rejected} {rows} rejected and {self.affected} written; "
            f"cause at the smallest rejected key {self.key!r}: {self.cause}"
        )


_VIOLATIONS = {"unique": "23505", "foreign key": "23503", "check": "23514", "not null": "23502"}


class ConstraintError(RowsRejectedError):
    """A statement would have violated a constraint, or existing rows violate a new one. Nothing has changed.

    Parameters
    ----------
    kind : {"unique", "check", "foreign key", "not null"}
    table : str
        The table that declares the constraint.
    constraint : str
        Its name.
    columns : tuple of str
        Its columns.
    key : tuple
        The values of those columns in an offending row, if they are known.
    cause : str
        What is wrong with them.
    """

    applied: Applied = "no"
    sqlstate = "23000"
    is_existing: bool = False
    """Whether a row that was already stored violates a new constraint."""
    referenced: str = ""
    """The table whose referenced row was to be deleted or changed, if that is the violation."""

    def __init__(
        self,
        kind: str,
        table: str,
        constraint: str,
        columns: tuple[str, ...],
        key: tuple[object, ...],
        cause: str,
    ) -> None:
        super().__init__(0, 1, key, cause, _VIOLATIONS.get(kind))
        self.args = kind, table, constraint, columns, key, cause
        self.kind = kind
        self.table = table
        self.constraint = constraint
        self.columns = columns

    def __str__(self) -> str:
        shown = (
            f"{x!r:.100}" if isinstance(x, (str, bytes)) else "NULL" if x is None else x for x in self.key
        )
        values = f" = ({', '.join(map(str, shown))})" if self.key else ""
        return (
            f"{self.kind} constraint {self.constraint!r} of table {self.table!r} is violated: "
            f"({', '.join(self.columns)}){values} {self.cause}; nothing was changed"
        )


class ValueTooLongError(ConstraintError):
    """A string exceeds the `ColumnDef.max_length` of its column. Nothing has changed.

    For a value that storage has computed, ``key`` is empty and ``columns`` lists those that it may be for.
    """

    def __init__(self, *args: Any) -> None:
        super().__init__(*args)
        self.sqlstate = "22001"

    def __str__(self) -> str:
        location = f"column {' or '.join(map(repr, self.columns))} of table {self.table!r}"
        shown = "".join(f" {value!r:.100}" for value in self.key)
        return f"{location}: {self.cause}; shorten the value{shown} or widen the column"


class ReadCancelledError(OperationError):
    """The read was cancelled, explicitly or because the only call waiting for it ended."""

    applied: Applied = "no"
    sqlstate = "57014"


class ReadFailedError(OperationError):
    """An expression failed on a row. The whole read fails; other operations are unaffected.

    ``cause`` is the problem without its location.
    """

    applied: Applied = "no"
    sqlstate = "22000"

    def __init__(self, *args: object, sqlstate: str | None = None, cause: str = "") -> None:
        super().__init__(*args, sqlstate=sqlstate)
        self.cause = cause or super().__str__()


class QueryMemoryError(ReadFailedError):
    """A query does not fit into the memory of a process, even alone. Other operations are unaffected."""

    sqlstate = "53200"


class ConversionError(ReadFailedError):
    """A column cannot change its type, because a value cannot be converted. Nothing has changed.

    Parameters
    ----------
    table, column : str
        The column whose type was to change.
    type : str
        The target of the cast that failed.
    value : object
        Its operand.
    sqlstate : str
        ``22P02`` or ``22007`` if the value is not valid for the type, or ``22003`` if it is out of range.
    """

    def __init__(self, table: str, column: str, type: str, value: object, sqlstate: str) -> None:
        problem = "is out of range for" if sqlstate == "22003" else "is not a valid"
        shown = repr(value) if isinstance(value, (str, bytes)) else str(value)
        cause = f"{shown:.200} {problem} {type}"
        super().__init__(table, column, type, value, sqlstate, sqlstate=sqlstate, cause=cause)
        self.table, self.column, self.type, self.value = table, column, type, value

    def __str__(self) -> str:
        return (
            f"column {self.column!r} of table {self.table!r} cannot be converted: {self.cause}; "
            "correct the value, or convert it with USING"
        )


class ReadLostError(OperationError):
    """The replica serving a read failed, and the read cannot move to a later position. Retry it."""

    applied: Applied = "no"
    sqlstate = "40001"


class SnapshotExpiredError(OperationError):
    """A pinned snapshot has expired, was closed, or was evicted to free memory.

    Parameters
    ----------
    reason : str
        The cause, if known.
    in_transaction : bool
        Whether it is the snapshot of a transaction, which can be retried from the start.
    """

    applied: Applied = "no"
    sqlstate = "40001"

    def __init__(self, reason: str, in_transaction: bool = False) -> None:
        super().__init__(reason)
        self.reason, self.in_transaction = reason, in_transaction

    def __str__(self) -> str:
        if self.in_transaction:
            return f"the transaction's snapshot is not available: {self.reason}; retry the transaction"
        hint = " without lease_s" if "its lease" in self.reason else ""
        return f"the pinned snapshot has expired: {self.reason}; pin a new one{hint} and read all parts again"


class NoQuorumError(OperationError):
    """No majority of the routers is reachable, so no operation can be ordered.

    Parameters
    ----------
    reason : str
        How the loss of quorum was detected.
    applied : str
        ``"no"`` for reads and unsent writes. ``"unknown"`` for a write already sent, which may take
        effect when the quorum returns.
    """

    sqlstate = "57P03"

    unreachable: tuple[str, ...] = ()
    """Why each connection has failed, if the client has none to any router."""

    def __init__(self, reason: str, applied: Applied = "unknown") -> None:
        super().__init__(reason, applied)
        self.reason = reason
        self.applied = applied

    def __str__(self) -> str:
        if self.unreachable:
            return (
                f"{self.reason}: {'; '.join(self.unreachable)}. Make these addresses reachable from this "
                "host, or restore a majority of the routers, and the store resumes automatically"
            )
        return (
            f"{self.reason}, so no operation can be ordered; "
            "restore a majority of the routers (status() lists those that are down) and the store resumes "
            "automatically"
        )


LOAD_GONE = "the load is not open: its lease was over, it was aborted, its commit began, or a later load did"
"""Refusal of a step of a load that has ended. Clients match it, so it is part of the wire protocol."""

LOAD_PARTLY = "not everybody who holds a part of it has said that he has all of the load"
"""Refusal of a commit until all replicas confirm their rows. Also part of the wire protocol."""


class LoadGoneError(OperationError):
    """The load was aborted, expired, was superseded or lost a column. None of its rows will be published.

    Parameters
    ----------
    reason : str
        How this was detected.
    """

    applied: Applied = "no"
    sqlstate = "40001"

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        reason = self.reason.replace(
            LOAD_GONE, "the load has ended: it expired, was aborted or superseded, or its table was altered"
        )
        return f"{reason}; begin the load again, with a longer lease_s if the lease expired"


JobDifference = Literal["mode", "columns", "rows", "timestamps", "epoch", "unknown"]


def job_label(job: str, epoch: int) -> str:
    """Name a load job and its epoch, if it has one."""
    return f"job {job!r}" if epoch < 0 else f"epoch {epoch} of job {job!r}"


class JobConflictError(StatementError):
    """A load reuses the job name and epoch of a different write to its table. Nothing was written.

    Parameters
    ----------
    table : str
        The target table.
    job : str
        The job name.
    epoch : int
        The load's epoch, or -1 if it has none.
    difference : str
        ``"mode"``, ``"columns"`` or ``"rows"``; ``"timestamps"`` if the rows differ only in those;
        ``"epoch"`` if the job has committed a later epoch, but never this one; or ``"unknown"`` if the store
        has no record of the epoch's rows.
    """

    sqlstate = "55000"

    def __init__(self, table: str, job: str, epoch: int, difference: JobDifference) -> None:
        super().__init__(table, job, epoch, difference)
        self.table = table
        self.job = job
        self.epoch = epoch
        self.difference = difference

    def __str__(self) -> str:
        fix = "give each write its own job name, or a higher epoch"
        if self.difference == "epoch":
            problem = "is older than an epoch that the job has committed"
        elif self.difference == "mode":
            problem = "has already committed a write in another mode"
        elif self.difference == "unknown":
            problem = "counts as committed, but the store has no record with which to compare the rows"
        else:
            problem = f"has already committed a write with other {self.difference}"
        if self.difference in ("rows", "timestamps", "unknown"):
            tolerance = "timestamps" if self.difference == "timestamps" else "rows"
            fix += f"; if this is a rerun, set may_differ to {tolerance!r} to skip it"
        job = job_label(self.job, self.epoch)
        return f"nothing was written to table {self.table!r}, because {job} {problem}: {fix}"


class LoadLostError(OperationError):
    """All replicas of some staged rows failed before the commit. Nothing was published.

    Parameters
    ----------
    reason : str
        What is missing.
    """

    applied: Applied = "no"
    sqlstate = "40001"

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"{self.reason}; no rows were published: run the load again"


class GlobalKeyError(ConstraintError):
    """The `RowsRejectedError` of a duplicate ``global_key``. Programs may catch it as `ConstraintError`."""

    applied: Applied = "partial"
    kind = "unique"
    __str__ = RowsRejectedError.__str__

    def __init__(self, affected: int, rejected: int, key: tuple[object, ...], cause: str) -> None:
        RowsRejectedError.__init__(self, affected, rejected, key, cause, _VIOLATIONS[self.kind])


class LoadConflictError(OperationError):
    """A load with the rule ``"fail"`` contains existing or repeated keys.

    The load has ended and nothing was published.

    Parameters
    ----------
    table : str
        The target table.
    n_conflicts : int
        The number of rows that could not be inserted.
    keys : tuple of tuple
        The smallest conflicting keys, ascending. Empty if an earlier commit attempt reported them.
    """

    applied: Applied = "no"
    sqlstate = "23505"

    def __init__(self, table: str, n_conflicts: int, keys: tuple[tuple[object, ...], ...]) -> None:
        super().__init__(table, n_conflicts, keys)
        self.table = table
        self.n_conflicts = n_conflicts
        self.keys = keys

    def __str__(self) -> str:
        shown = ", ".join(map(repr, self.keys[:5])) or "reported by the first commit attempt"
        rows = "row has a key" if self.n_conflicts == 1 else "rows have keys"
        return (
            f"{self.n_conflicts} {rows} already present in table {self.table!r} or repeated in the load "
            f"(smallest: {shown}); nothing was loaded: remove the duplicates, or use the rule 'keep' or "
            "'replace'"
        )


class GlobalKeyLoadConflictError(LoadConflictError, ConstraintError):
    """The `LoadConflictError` of a ``global_key``. Programs may catch either base class."""

    def __init__(
        self,
        table: str,
        n_conflicts: int,
        keys: tuple[tuple[object, ...], ...],
        constraint: str,
        columns: tuple[str, ...],
    ) -> None:
        ConstraintError.__init__(self, "unique", table, constraint, columns, keys[0], "already exists")
        self.args = table, n_conflicts, keys, constraint, columns
        self.n_conflicts, self.keys = n_conflicts, keys
        self.add_note(f"The violated constraint is {constraint!r}.")


class MoveDroppedError(OperationError):
    """A layout change was abandoned. The previous layout remains in effect and no row was lost.

    Parameters
    ----------
    reason : str
        Why it was abandoned.
    """

    applied: Applied = "no"

    def __init__(self, reason: str) -> None:
        super().__init__(reason)
        self.reason = reason

    def __str__(self) -> str:
        return f"the change was dropped, and the previous layout remains in effect: {self.reason}"


class DiskError(OperationError):
    """A data directory cannot be opened, read or written. A write in flight may have been stored.

    Parameters
    ----------
    path : str
        The file or directory.
    problem : str
        What is wrong and how to fix it.
    """

    sqlstate = "58030"

    def __init__(self, path: str, problem: str) -> None:
        super().__init__(path, problem)
        self.path = path
        self.problem = problem

    def __str__(self) -> str:
        return f"{self.path}: {self.problem}"


class ConfigError(CrescandoError):
    """A routing plug-in violated its contract."""


class TransportError(CrescandoError):
    """The base class of connection, credential and protocol errors."""

    sqlstate = "58000"


class CredentialsError(TransportError):
    """A key, certificate or certificate list cannot be used.

    Parameters
    ----------
    file : str
        The file's path.
    fault : str
        The problem and its fix.
    """

    def __init__(self, file: str, fault: str) -> None:
        super().__init__(file, fault)
        self.file = file
        self.fault = fault

    def __str__(self) -> str:
        return f"{self.file}: {self.fault}"


class SessionRefusedError(TransportError):
    """A connection to a peer could not be established.

    Parameters
    ----------
    peer : str
        The peer's name or address.
    reason : str
        The cause and its fix.
    is_permanent : bool
        Whether retries will fail until a file or setting is changed.
    """

    is_plugin_mismatch = False
    """Whether the two sides have selected different plug-ins."""

    is_version_mismatch = False
    """Whether the cluster's version does not suit this client."""

    address = ""
    """Where the peer was dialled, if `peer` is its name."""

    def __init__(self, peer: str, reason: str, is_permanent: bool) -> None:
        super().__init__(peer, reason, is_permanent)
        self.peer = peer
        self.reason = reason
        self.is_permanent = is_permanent

    def __str__(self) -> str:
        return f"cannot connect to {self.peer}{self.address and f' at {self.address}'}: {self.reason}"


class LocalProtocolError(TransportError):
    """This process tried to send a message that violates the protocol."""


class RemoteProtocolError(TransportError):
    """The peer sent a message that violates the protocol."""


class InvariantError(CrescandoError):
    """An internal invariant was violated. This is a bug in crescando; the affected node stops."""
