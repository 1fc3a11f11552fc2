"""The declared types of what ``sql`` and ``sql_nowait`` return."""

from collections.abc import Generator, Iterable, Mapping
from typing import TYPE_CHECKING, Any, Protocol

from msgspec import Struct

from crescando.client.data.answer import Answer
from crescando.client.execution.current_values import CurrentValues
from crescando.client.execution.outcome import WriteResult
from crescando.schema import TableSchema

if TYPE_CHECKING:
    # The class of a result depends on the SQL string, which a type checker cannot read. A union would make
    # every caller narrow it, so the checker sees one class with the members of both results.
    class SqlResult(Answer, WriteResult, frozen=True):  # type: ignore[misc]  # Never instantiated.
        """An `Answer`, a `WriteResult` or None, depending on the statement."""

else:
    SqlResult = Answer | WriteResult | None


class JustFetched(dict[str, TableSchema | None]):
    """A `planned_for` whose caller has fetched the catalog for this execution, so that DDL need not."""


class SqlHandle(Protocol):
    """A submitted SQL statement. Call `result` or await the handle."""

    def result(self, timeout_s: float | None = None) -> SqlResult:
        """Block until the statement completes, and return what `Session.sql` would.

        If the timeout expires, `DeadlineError` is raised and the statement continues.
        """
        ...

    async def wait(self, timeout_s: float | None = None) -> SqlResult:
        """Like `result`, but awaitable."""
        ...

    def done(self) -> bool:
        """Return whether the statement has completed, so that `result` will not block."""
        ...

    def cancel(self) -> None:
        """Cancel the statement, unless it has completed or its write has been sent."""
        ...

    def __await__(self) -> Generator[Any, None, SqlResult]: ...


class Fetches(Struct, eq=False):
    """A cursor that locks its rows as they are fetched; see `SqlRunner.fetch`.

    Attributes
    ----------
    n_wanted : int
        The rows that the next statement should lock and return.
    state : object
        What the query keeps between its statements. It stays None if the first has returned the whole result.
    has_ended : bool
        Whether no further rows can follow.
    """

    n_wanted: int
    state: object = None
    has_ended: bool = False


class SqlRunner(Protocol):
    """Runs the statements of a server's connection; see `Session.sql_runner`."""

    @property
    def current_values(self) -> CurrentValues:
        """The session's state for the functions on sequences."""
        ...

    def run_or_submit(
        self, text: Any, params: Any, planned_for: Mapping[str, TableSchema | None], may_stream: bool = False
    ) -> Answer | WriteResult | SqlHandle:
        """Like `Session.sql_nowait`, but a statement that completes at once may return its result.

        If it `may_stream`, the handle of a query can yield an `AnswerStream` instead of a large `Answer`. No
        other statement may then start until the handle has yielded its result.
        """
        ...

    def fetch(
        self, text: Any, params: Any, planned_for: Mapping[str, TableSchema | None], fetches: Fetches
    ) -> SqlHandle:
        """Open or continue a query with a locking clause in the open transaction. The handle yields rows."""
        ...

    @property
    def has_replica(self) -> bool:
        """Whether the store runs in this process with one replica, so that lookups need no round trips."""
        ...

    def anticipate(self, statements: Iterable[tuple[Any, Any, Mapping[str, TableSchema | None]]]) -> int:
        """Announce the open transaction's next calls of `run_or_submit`, so that they share round trips.

        This replaces any earlier announcement. Return how many of them, from the first, can share those.
        """
        ...

    def begin(self, level: str | None, is_read_only: bool = False) -> None:
        """Execute BEGIN."""
        ...

    def export_snapshot(self) -> Any:
        """Return the snapshot that the open transaction reads, or None. It ends with that transaction."""
        ...

    def import_snapshot(self, exported: Any) -> bool:
        """Make a new transaction read the snapshot of another session; return False if that has ended.

        For a session of another client, pass the result of the snapshot's ``lend()``.
        """
        ...

    def submit_control(self, control: Any, params: Any) -> SqlHandle:
        """Start another parsed statement that controls the transaction."""
        ...

    def commit(self) -> SqlHandle:
        """Start COMMIT, which ends the transaction even if it fails."""
        ...
