"""Which constraints a transaction verifies at its commit, and the values that wait for that."""

from collections.abc import Collection, Mapping
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.constraints import ForeignKey, Unique
from crescando.client.transactions.buffer.layout import Values
from crescando.schema import TableSchema

ConstraintName = tuple[str, str]
"""The names of a table and of one of its constraints."""

UNTIL_STATEMENT_END: ConstraintName = ("", "")
"""Stands for all foreign keys and deferrable constraints, which a statement of several writes defers."""

ALL_ROWS: Values = ()
"""Stands for the values of a large write, so that the key is verified in all rows."""


class Unverified(NamedTuple):
    """Values of a key of `table`. One is True if a row of that table has received it.

    It is False if a row of the referenced table has lost it.
    """

    table: str
    key: ForeignKey | Unique
    values: Mapping[Values, bool]


DeferralMark = tuple[list[Unverified], int, Mapping[ConstraintName | None, bool]]


class Deferral:
    """The state that SET CONSTRAINTS changes. Its list only grows or is replaced, which makes marks cheap."""

    def __init__(self) -> None:
        self._pending: list[Unverified] = []
        self._modes: Mapping[ConstraintName | None, bool] = {}
        """Whether a constraint has been deferred. None stands for all others."""

    @property
    def is_empty(self) -> bool:
        """Whether no value awaits verification."""
        return not self._pending

    def mark(self) -> DeferralMark:
        """Return the current state, for `revert`."""
        return self._pending, len(self._pending), self._modes

    def revert(self, mark: DeferralMark | None) -> None:
        """Return to a mark, or with None to the initial state."""
        self._pending, n_pending, self._modes = mark or ([], 0, {})
        del self._pending[n_pending:]

    def applies_to(self, table: str, key: ForeignKey | Unique) -> bool:
        """Return whether a constraint is deferred now."""
        modes = self._modes
        if modes.get(UNTIL_STATEMENT_END):
            return key.is_deferrable or isinstance(key, ForeignKey)
        return key.is_deferrable and modes.get((table, key.name), modes.get(None, key.is_deferred))

    def add(self, table: str, key: ForeignKey | Unique, values: Mapping[Values, bool]) -> None:
        """Record values for later verification."""
        self._pending.append(Unverified(table, key, values))

    def follow_renames(self, before: Mapping[str, TableSchema], after: Mapping[str, TableSchema]) -> None:
        """Adopt the names that DDL has given to tables."""
        by_id = {each.stable_id: name for name, each in after.items() if not each.is_hidden}
        new = {x: to for x, each in before.items() if (to := by_id.get(each.stable_id, x)) != x}
        if not new:
            return
        self._modes = {x and (new.get(x[0], x[0]), x[1]): mode for x, mode in self._modes.items()}
        pending, self._pending = self._pending, []
        for table, key, values in pending:
            if isinstance(key, ForeignKey) and key.table in new:
                self.add(new.get(table, table), replace(key, table=new[key.table]), values)
            else:
                self.add(new.get(table, table), key, values)

    def has_pending(self, table: str) -> bool:
        """Return whether changes of a table's rows are still to be verified."""
        return any(
            (owner == table and any(values.values()))
            or (isinstance(key, ForeignKey) and key.table == table and not all(values.values()))
            for owner, key, values in self._pending
        )

    def references(self) -> dict[tuple[str, ForeignKey], dict[Values, bool]]:
        """Return the pending values of each foreign key."""
        found: dict[tuple[str, ForeignKey], dict[Values, bool]] = {}
        for table, key, values in self._pending:
            if isinstance(key, ForeignKey):
                found.setdefault((table, key), {}).update(values)
        return found

    def switch(self, names: Collection[ConstraintName] | None, is_deferred: bool | None) -> list[Unverified]:
        """Set the mode of some constraints, or of all. Remove and return what must be verified now.

        If `is_deferred` is None, the modes remain, and all pending values are returned.
        """
        if is_deferred is not None:
            self._modes = (
                {None: is_deferred} if names is None else {**self._modes, **dict.fromkeys(names, is_deferred)}
            )
        due: dict[tuple[str, ForeignKey | Unique], dict[Values, bool]] = {}
        pending, self._pending = self._pending, []
        for each in pending:
            if is_deferred is not None and self.applies_to(each.table, each.key):
                self._pending.append(each)
            else:
                due.setdefault((each.table, each.key), {}).update(each.values)
        return [Unverified(table, key, values) for (table, key), values in due.items()]


def current_keys(
    catalog: Mapping[str, TableSchema], table: str, key: ForeignKey
) -> list[tuple[str, ForeignKey]]:
    """Return what has become of a foreign key. DDL can alter the table whose rows have not changed."""
    if table in catalog and key in catalog[table].constraints:
        return [(table, key)]
    own = catalog[table].enforced if table in catalog else ()
    found = [
        (table, x)
        for x in own
        if isinstance(x, ForeignKey) and (x.name, x.columns) == (key.name, key.columns)
    ]
    incoming = catalog[key.table].referenced_by if key.table in catalog else ()
    return found or [(x.table, x.key) for x in incoming if x.key.references == key.references]
