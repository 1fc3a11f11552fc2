"""The committed row counts and the memory of tables, which storage processes report without a scan."""

from contextlib import suppress

import crescando
from crescando.errors import CrescandoError, UnknownTableError
from crescando.schema import TableSchema

PAGE_BYTES = 8192

_TIMEOUT_S = 2.0
"""The catalog must stay readable while a storage process is not responding."""

_ATTEMPTS_MAX = 3


class Sizes:
    """The sizes at one log position. One that the store has not reported is None."""

    def __init__(self, store: crescando.Session) -> None:
        self._known: dict[int, tuple[int, int]] = {}
        # A session of its own sees only committed tables, and is outside the statement's transaction.
        with suppress(CrescandoError), store.subsession() as session:
            for _ in range(_ATTEMPTS_MAX):
                names = [x.name for x in session.schemas().values() if x.is_listed and not x.view]
                with suppress(UnknownTableError):  # Another session has just dropped it.
                    pinned = session.pin(*names, lease_s=2 * _TIMEOUT_S, timeout_s=_TIMEOUT_S)
                    sizes = pinned.sizes()
                    self._known = {each.stable_id: sizes[each.name] for each in pinned.ticket.tables}
                    pinned.close(timeout_s=_TIMEOUT_S)
                    break

    def rows(self, table: TableSchema) -> int | None:
        return self._known.get(table.stable_id, (None, None))[0]

    def bytes(self, table: TableSchema) -> int | None:
        return 0 if table.view else self._known.get(table.stable_id, (None, None))[1]
