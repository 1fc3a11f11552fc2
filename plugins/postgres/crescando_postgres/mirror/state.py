"""The stored state of a mirror: one row in an unlisted table.

The row has a random *stamp*. Every commit of the mirror requires the previous stamp and writes a new one, so
a commit applies at most once, and never after another instance has taken over. A second row has the time at
which the source last had the state of the tables, so that every client knows how old they are.
"""

from collections.abc import Sequence
from typing import NamedTuple

from msgspec.structs import replace

from crescando.catalog.names import (
    CALLED_PLUGINS,
    FOLLOWED,
    INVOKER,
    MIRROR_ENTRY,
    ROW_SECURITY,
    SECURED,
    SOURCE_FUNCTIONS,
    SOURCE_OBJECTS,
    SOURCE_VIEW,
    SUSPENDED,
)
from crescando.catalog.source_objects import secured_names
from crescando.catalog.sources import COPYING, SETTING, is_generated_view, settings_of
from crescando.catalog.sources import is_copying as is_copying
from crescando.client.execution.dispatcher import Catalog
from crescando.client.transactions.atomic.guarded import Guard, guarded_write
from crescando.client.transactions.buffer.layout import Values, layout_of
from crescando.cluster.session.store import Session
from crescando.compute.statement.shape import Kind, Row
from crescando.errors import OUTDATED, ConflictError, CrescandoError, Refused, RefusedError
from crescando.roles.protocol.requests import Request
from crescando.schema import ColumnDef, DataType, TableSchema, dependent_views
from crescando_postgres.mirror.copies import create_copies, discard_copies
from crescando_postgres.mirror.link import Link

_KEY, _TIME_KEY = (0,), (1,)
_COLUMNS = (
    *(ColumnDef(name, DataType.INT64, False) for name in ("key", "stamp", "position")),
    ColumnDef("note", DataType.STRING),
)


class State(NamedTuple):
    """The source position that the tables reflect, or 0 before the first copy, and the follower's note."""

    position: int = 0
    note: str = ""


class SupersededError(CrescandoError):
    """Another instance has taken over a mirror, or it has been ended."""

    sqlstate = "55006"


class StateRow:
    """Creates or takes over the state of a mirror.

    `state` is the committed one. The next `publish` stores `settings`, `definitions` and `is_partial`; see
    `Mirror`.
    """

    def __init__(self, link: Link, name: str) -> None:
        self._link, self._name = link, name
        self.state, self._stamp = State(), 0
        self.settings: dict[str, str] = {}
        self.definitions: dict[str, str] = {}
        """The options `SOURCE_FUNCTIONS` and `SOURCE_OBJECTS`."""
        self.is_partial = False
        link.retrying(self._take_over)

    def _take_over(self, catalog: Catalog) -> None:
        try:
            if MIRROR_ENTRY + self._name not in catalog:
                self._create()
                return
            _, self._stamp, *state = _row_of(self._link, self.table(catalog))
            self.state, self.settings = State(*state), settings_of(self.table(catalog))
            options = dict(self.table(catalog).options)
            self.definitions = {name: options.get(name, "") for name in (SOURCE_FUNCTIONS, SOURCE_OBJECTS)}
            self.is_partial = bool(self.state.position) and COPYING in self.table(catalog).options
            self.commit(catalog, self.state, [])
        except (SupersededError, RefusedError) as error:
            if isinstance(error, RefusedError) and Refused.of(error.reason) is not Refused.TABLE_EXISTS:
                raise
            raise RefusedError(OUTDATED) from None

    def _create(self) -> None:
        link, self.state = self._link, State()
        schema = TableSchema(MIRROR_ENTRY + self._name, _COLUMNS, "key", ("key",)).with_ids(0)
        [copy] = create_copies(link, [schema])
        try:
            self.publish(copy.owner, replace(copy.stored, name=copy.schema.name), self.state, [], [], [])
        except BaseException:
            copy.discard()
            raise

    def table(self, catalog: Catalog) -> TableSchema:
        """Return the table of the state."""
        if (found := catalog.get(MIRROR_ENTRY + self._name)) is None:
            raise SupersededError(f"the following of {self._name!r} has been ended")
        return found

    def verify(self) -> None:
        """Raise `SupersededError` unless the stamp is that of this instance."""
        if _row_of(self._link, self.table(self._link.backend.catalog.tables))[1] != self._stamp:
            raise SupersededError(f"another follower of {self._name!r} has taken over; stop one of them")

    def _write(self, table: TableSchema, stamp: int, state: State) -> Request:
        layout, values = layout_of(self._link.dispatcher, table), (*_KEY, stamp, *state)
        n = len(values) - (state.note == self.state.note != "")
        shape = layout.shared_shape(Kind.UPSERT, None, columns=layout.ids[:n])
        return Request(shape, Row(layout.types[:n], values[:n]), layout.read_key(_KEY).ranges, schema=table)

    def commit(self, catalog: Catalog, state: State, writes: Sequence[Request]) -> None:
        """Store a state together with writes."""
        link, table = self._link, self.table(catalog)
        layout, stamp = layout_of(link.dispatcher, table), link.sender.seed()
        own = self._write(table, stamp, state)
        guard = Guard(layout, layout.equal((0, 1)), (*_KEY, self._stamp), own.ranges, 1)
        try:
            link.write(guarded_write([guard], [own, *writes], is_mirror=True))
        except ConflictError:
            self.verify()
            raise RefusedError(OUTDATED) from None  # The votes were late.
        self.state, self._stamp = state, stamp

    def record_time(self, time_s: float) -> None:
        """Store the Unix time at which the source had the committed state."""

        def attempt(catalog: Catalog) -> None:
            table = self.table(catalog)
            layout, values = layout_of(self._link.dispatcher, table), (*_TIME_KEY, 0, round(time_s * 1e6))
            shape = layout.shared_shape(Kind.UPSERT, None, columns=layout.ids[:3])
            write = Request(
                shape, Row(layout.types[:3], values), layout.read_key(_TIME_KEY).ranges, schema=table
            )
            self.commit(catalog, self.state, [write])

        self._link.retrying(attempt)

    def options(self, state: State) -> tuple[tuple[str, str], ...]:
        """Return the options that `publish` gives to the table of a state."""
        options = [(FOLLOWED, self._name), *((SETTING + x, y) for x, y in sorted(self.settings.items()))]
        options += ((name, value) for name, value in self.definitions.items() if value)
        if self.is_partial or not state.position:
            options.append(COPYING)
        return tuple(options)

    def publish(
        self,
        owner: int,
        table: TableSchema,
        state: State,
        tables: Sequence[TableSchema],
        dropped: Sequence[int],
        writes: Sequence[Request],
    ) -> None:
        """Store a state together with a draft. That takes no guard, so `verify` under the lock of `table`."""
        final, stamp = replace(table, options=self.options(state)), self._link.sender.seed()
        self._link.publish(owner, [final, *tables], dropped, [self._write(table, stamp, state), *writes])
        self.state, self._stamp = state, stamp


def _row_of(link: Link, table: TableSchema) -> Values:
    (row,) = link.read(layout_of(link.dispatcher, table).read_key(_KEY))
    return row


def state_of(link: Link, table: TableSchema) -> State:
    """Return the state in a mirror's own table."""
    return State(*_row_of(link, table)[2:])


def mirrors(store: Session) -> dict[str, State]:
    """Return the states of a store's mirrors by name, without taking over."""
    link, found = Link(store), dict[str, State]()

    def attempt(catalog: Catalog) -> None:
        tables = (each for each in catalog.values() if each.kind == "mirror")
        found.update({each.followed: state_of(link, each) for each in tables})

    link.retrying(attempt)
    return found


def mirror_times(store: Session) -> dict[str, float]:
    """Return, by name, the Unix time at which each mirror's source had its state, if that is known."""
    link, found = Link(store), dict[str, float]()

    def attempt(catalog: Catalog) -> None:
        for table in (each for each in catalog.values() if each.kind == "mirror"):
            for _, _, time_us, _ in link.read(layout_of(link.dispatcher, table).read_key(_TIME_KEY)):
                found[table.followed] = time_us / 1e6

    link.retrying(attempt)
    return found


def _as_ordinary(table: TableSchema, *, is_secured: bool) -> TableSchema:
    """Return a table or view without its ties to a mirror. Its rows stay protected from the same roles."""
    kept = {x: y for x, y in table.options if (x, y) == INVOKER or x in (CALLED_PLUGINS, ROW_SECURITY)}
    if is_secured:
        kept[ROW_SECURITY] = SECURED
    return replace(table.keyed_by(table.unique_key), options=tuple(kept.items()))


def end_mirror(store: Session, name: str) -> None:
    """Make the tables and views of a mirror ordinary ones, and drop its state, if it exists.

    A table whose stored key includes an added partition key is rewritten, since the source no longer keeps
    the rest of that key unique. All of this takes effect at one log position.
    """
    link = Link(store)

    def attempt(catalog: Catalog) -> None:
        if state := catalog.get(MIRROR_ENTRY + name):
            tables = [x for x in catalog.values() if x.followed == name and x is not state]
            tables += (x for x in catalog.values() if (SOURCE_VIEW, name) in x.options)
            dropped = [
                x for x in tables if is_generated_view(x) and not dependent_views(catalog.values(), x.name)
            ]
            secured = secured_names(catalog)
            kept = {x.name: _as_ordinary(x, is_secured=x.name in secured) for x in tables if x not in dropped}
            rewritten = [x for x in tables if x.unique_key != x.declared_key]
            copies = create_copies(link, [kept[x.name] for x in rewritten])
            try:
                with link.locking([state, *tables], sorted({x.owner for x in copies})) as owner:
                    for copy in copies:
                        new = copy.schema
                        if SUSPENDED not in dict(catalog[new.name].options):  # Otherwise it has no rows.
                            copy.copy_rows()
                        kept[new.name] = replace(new, id=copy.stored.id, first_id=new.stable_id)
                    ids = sorted(each.id for each in (state, *dropped, *rewritten))
                    link.publish(owner, list(kept.values()), ids, [])
            except BaseException:
                discard_copies(copies)
                raise

    link.retrying(attempt)
