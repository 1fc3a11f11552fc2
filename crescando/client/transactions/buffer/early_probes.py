"""Start the probes of an insert together with the requests for its identity values and primary keys.

This serves transactions without row locks; the others must lock first, see `anticipation`. A probe is
recorded for the commit only if the statement's verification then asks for the same values.
"""

from collections.abc import Iterator, Mapping, Sequence
from contextlib import AbstractContextManager, ExitStack, contextmanager
from typing import Protocol

from crescando.catalog.constraints import ForeignKey, Key, Unique
from crescando.client.execution.dispatcher import Catalog
from crescando.client.execution.generation import Generation
from crescando.client.futures.waiting import Steps
from crescando.client.transactions.buffer.deferral import Deferral
from crescando.client.transactions.buffer.layout import Values, projector
from crescando.client.transactions.buffer.overlay import KeyedOverlay, Overlay
from crescando.client.transactions.buffer.probes import Probe, probe_of
from crescando.errors import CrescandoError
from crescando.roles.protocol.requests import Request
from crescando.schema import TableSchema


class _Constraints(Protocol):
    deferred: Deferral


class Tables(Protocol):
    """A part of `enforcement.Tables`, which describes the members."""

    def catalog(self) -> Catalog: ...

    def overlay_of(self, schema: TableSchema) -> Overlay: ...

    @property
    def enforcement(self) -> _Constraints: ...

    @property
    def draft(self) -> object: ...


def asks_early(overlay: Overlay) -> bool:
    """Return whether lookups need no locks, and would each take a round trip."""
    return overlay.locker is None and not overlay.reads.sender.home.has_replica


def early_probes(tables: Tables, overlay: Overlay, writes: Sequence[Request]) -> AbstractContextManager[None]:
    """Start the probes of some writes for a ``with`` block."""
    return _started(dict(_wanted(tables, overlay, writes)))


def deferred_probes(tables: Tables) -> AbstractContextManager[None]:
    """Start those of the deferred foreign keys for a ``with`` block."""
    wanted = {}
    for parent, key, values in deferred_parents(tables):
        if asks_early(overlay := tables.overlay_of(parent)):
            probe = probe_of(overlay, key.references, is_early=True)
            wanted[probe] = probe.without_local(values)
    return _started(wanted)


def deferred_parents(tables: Tables) -> Iterator[tuple[TableSchema, ForeignKey, list[Values]]]:
    """Yield the parents and values that the commit will look up, if there are several to send together."""
    references = tables.enforcement.deferred.references()
    if len(references) > 1 and tables.draft is None:
        for (child, key), values in references.items():
            if (parent := _parent_of(tables, child, key)) is not None:
                yield parent, key, list(values)


def _parent_of(tables: Tables, child: str, key: ForeignKey) -> TableSchema | None:
    parent = tables.catalog().get(key.table)
    is_linked = parent is not None and (child, key) in [(x.table, x.key) for x in parent.referenced_by]
    return parent if is_linked else None


@contextmanager
def _started(wanted: Mapping[Probe, list[Values]]) -> Iterator[None]:
    """Discard the unused probes at the end, since they would be outdated for a later statement."""
    try:
        for probe, values in wanted.items():
            probe.start(values)
        yield
    finally:
        for probe in wanted:
            probe.start([])


def look_up_generated(
    tables: Tables, overlay: Overlay, generation: Generation, probes: ExitStack
) -> Steps[None]:
    """Wait for identity values, and meanwhile look up the keys of the rows that they are expected to give."""
    expected = generation.expected_values()
    promises = generation.start()
    if expected is None or all(each.done() for each in promises):
        return
    try:
        writes = [each for each in generation.with_values(expected) if each.shape.columns]
    except CrescandoError:  # A generated column has failed, which the statement reports itself.
        return
    probes.enter_context(early_probes(tables, overlay, writes))
    if not isinstance(overlay, KeyedOverlay):
        return
    rows = (row for each in writes for row in overlay.layout.inserted_rows(each))
    started, is_right = overlay.start_lookups(map(overlay.layout.key_of, rows)), False
    try:
        yield from promises
        is_right = generation.values() == expected
    finally:
        if not is_right:
            overlay.discard_lookups(started)


def _wanted(
    tables: Tables, overlay: Overlay, writes: Sequence[Request]
) -> Iterator[tuple[Probe, list[Values]]]:
    layout, schema = overlay.layout, overlay.layout.schema
    rows = [row for each in writes if each.shape.columns for row in layout.inserted_rows(each)]

    def values_of(columns: Key) -> list[Values]:
        projected = map(projector(layout, layout.parts_of(columns)), rows)
        return [each for each in dict.fromkeys(projected) if None not in each]

    for key in schema.enforced_beyond_key if rows else ():
        if isinstance(key, Unique) and key.is_on_columns and not key.is_deferrable:
            yield probe_of(overlay, key.key, is_early=True), values_of(key.key)
        elif isinstance(key, ForeignKey) and not tables.enforcement.deferred.applies_to(schema.name, key):
            parent, values = _parent_of(tables, schema.name, key), values_of(key.columns)
            if parent is not None and values:
                probe = probe_of(tables.overlay_of(parent), key.references, is_early=True)
                yield probe, probe.without_local(values)
