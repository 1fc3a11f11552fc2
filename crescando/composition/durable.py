"""Assemble a cluster that resumes from stored data, for an embedded store (`LocalStore`) or for nodes."""

import gc
from collections.abc import Callable, Mapping, Sequence
from dataclasses import replace
from functools import partial

from msgspec.structs import replace as replace_fields

from crescando.common.logs import get_logger
from crescando.composition.assembly import Assembly, InitialProcesses
from crescando.composition.components import Components
from crescando.composition.durability.catalog import plugin_of, with_state
from crescando.composition.durability.directory import DataDirectory, check_kind, read_marker, restored
from crescando.composition.durability.disk import Disk, ReadableDisk, UnwritableError
from crescando.composition.durability.format import Marker, State
from crescando.composition.durability.local_disk import LocalDisk
from crescando.composition.durability.recovery import Recovery
from crescando.composition.durability.set_aside import SET_ASIDE
from crescando.composition.restart_ring import replication_after, restart_config
from crescando.engine.base import Engine
from crescando.errors import DiskError, PluginError
from crescando.registry import Plugin, select
from crescando.roles.storage.persistence import Journal
from crescando.routing.placement import rule_of
from crescando.routing.store import StoreConfig
from crescando.spec import ClusterSpec, default_min_replicas
from crescando.types import ProcessId, instance_of

_log = get_logger(__name__)


def resume_assembly(
    spec: ClusterSpec,
    state: State,
    position: int,
    nodes: Sequence[str],
    names: InitialProcesses | None = None,
    hosts: Mapping[str, str] | None = None,
) -> Assembly:
    """Return the assembly of a cluster that restarts from the state recovered at a log position.

    `nodes` are the storage nodes that are present, among which `restart_config` chooses the ring. `names` are
    the initial processes, if some of those in `spec` are absent.
    """
    names, components = names or InitialProcesses.of(spec), Components.of(spec)
    _check_plugins(components, state)
    initial: StoreConfig
    if state.replication:
        present = tuple(ProcessId("storage", node, 1) for node in nodes)
        founding = components.founding(spec, present, names.supers, hosts)
        if spec.min_replicas is None:
            replicas = replication_after(state, spec.replication)
            founding = replace(founding, min_replicas=default_min_replicas(replicas))
        initial = restart_config(founding, state, spec.storages)
        names = replace(names, storages=initial.ring.processes)
    else:  # The store is new, or a routing plug-in places its tables.
        feasible = replace(spec, replication=min(spec.replication, len(names.storages)))
        initial = components.make_config(feasible, names.storages, names.supers, hosts)
    config = with_state(initial, state)
    if components.placement is not None:
        # New options must not move stored rows out of their region.
        for problem in filter(None, map(rule_of(components.placement).table_refusal, config.tables)):
            raise PluginError(problem)
    # Hidden row keys contain log positions, so positions must never repeat.
    assembly = Assembly(spec, config=config, learned=max(0, instance_of(position)))
    assembly.names = names
    return assembly


def _check_plugins(components: Components, state: State) -> None:
    """Require the stored routing, and the stored placement; only the latter's options may change."""
    if not state.members:
        return
    routing = plugin_of(state.routing) if state.routing else select("routing", "rubberband")
    if routing != components.routing:
        raise _mismatch(routing, components.routing)
    old, new = state.placement, components.placement
    if old is not None and (new is None or replace_fields(plugin_of(old), options=new.options) != new):
        raise _mismatch(plugin_of(old), new)


def _mismatch(stored: Plugin, selected: Plugin | None) -> PluginError:
    def describe(plugin: Plugin | None) -> str:
        return f"{plugin} (version {plugin.version}, options {plugin.options})" if plugin else "none"

    return PluginError(
        f"the stored data needs {describe(stored)}, but {describe(selected)} is selected; install and select "
        "the original one, and use backup and restore to change it"
    )


def _resume_embedded(spec: ClusterSpec, state: State, position: int) -> Assembly:
    """Use `spec.storages` processes, or the stored ring if a move has added more replicas than they hold."""
    placement, replicas = Components.of(spec).placement, replication_after(state, spec.replication)
    n_needed = replicas * (1 if placement is None else len(rule_of(placement).zones))
    if replicas != spec.replication and n_needed > spec.storages:
        numbered = InitialProcesses.of(replace(spec, storages=n_needed)).storages
        nodes = dict.fromkeys([*(node for node, _ in state.ring), *(process.node for process in numbered)])
        return resume_assembly(spec, state, position, list(nodes))
    if len(state.ring) != spec.storages:
        state = replace_fields(state, ring=())
    return resume_assembly(spec, state, position, [x.node for x in InitialProcesses.of(spec).storages])


def _recover_embedded(source: ReadableDisk, marker: Marker, spec: ClusterSpec) -> tuple[Recovery, Assembly]:
    recovery = Recovery([source], marker.generation, partial=marker.kind == SET_ASIDE)
    state = recovery.state
    if marker.kind == SET_ASIDE:
        _log.warning("%s was set aside and has only the key ranges of one node", source.describe(""))
        state = replace_fields(state, founding_replication=0)  # The cluster's replicas are not needed.
    return recovery, _resume_embedded(spec, state, recovery.position)


class LocalStore:
    """Recovers an embedded cluster, whose storage processes all share one disk.

    `new_id` becomes the store's id if the disk is empty. The holder of a shared directory passes
    `report_outcomes`, which is called while the recovered generation is still the current one. For `is_full`,
    see `DataDirectory.recover`.
    """

    def __init__(
        self,
        disk: Disk,
        spec: ClusterSpec,
        make_engine: Callable[[str], Engine],
        new_id: str,
        report_outcomes: Callable[[Recovery], None] | None = None,
        *,
        is_full: bool = False,
    ) -> None:
        self._make_engine = make_engine
        self._directory = directory = DataDirectory(
            disk, spec.durability, is_shared=report_outcomes is not None
        )
        marker = directory.marker
        recovery, self.assembly = _recover_embedded(disk, marker, spec)
        directory.begin(recovery)
        self._recovered = {
            me: directory.recover(
                me, self.assembly.config, recovery, partial(make_engine, me.node), is_full=is_full
            )
            for me in self.assembly.names.storages
        }
        if report_outcomes is not None:
            report_outcomes(recovery)
        directory.prepare(recovery)
        self.id = marker.store or new_id
        directory.commit(self.id, marker.generation + 1)

    def storage(self, me: ProcessId) -> tuple[Engine, Journal]:
        """Return the engine and the journal of a storage process that is about to start."""
        return self._recovered.pop(me, None) or (self._make_engine(me.node), self._directory.journal(me))


def open_local_store(
    disk: LocalDisk,
    spec: ClusterSpec,
    make_engine: Callable[[str], Engine],
    new_id: str,
    report_outcomes: Callable[[Recovery], None] | None,
) -> LocalStore:
    """Recover a directory, even if its volume has no room for the rows that the log has changed."""
    disk.keep_reserve()
    start = partial(LocalStore, disk, spec, make_engine, new_id, report_outcomes)
    try:
        return start()
    except UnwritableError as error:
        if not error.is_full:
            raise
    disk.forget_failure()
    gc.collect()  # The first attempt holds all rows.
    stored = start(is_full=True)
    _log.warning("%s has no room for a checkpoint; free some space, or delete rows", disk.root)
    return stored


class ReadOnlyStore:
    """Like `LocalStore`, but its storage processes have no journals, so nothing is written."""

    def __init__(self, source: ReadableDisk, spec: ClusterSpec, make_engine: Callable[[str], Engine]) -> None:
        self._make_engine = make_engine
        if (marker := read_marker(source)) is None:
            raise DiskError(
                source.describe(""), "has no store; correct the path, or omit read_only to create one"
            )
        check_kind(source, marker, "embedded")
        self.id = marker.store
        recovery, self.assembly = _recover_embedded(source, marker, spec)
        self._engines = {
            me: restored(me, self.assembly.config, recovery, partial(make_engine, me.node))[0]
            for me in self.assembly.names.storages
        }

    def storage(self, me: ProcessId) -> tuple[Engine, None]:
        """See `LocalStore.storage`."""
        return self._engines.pop(me) if me in self._engines else self._make_engine(me.node), None
