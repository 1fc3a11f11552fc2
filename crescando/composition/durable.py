"""Assemble a cluster that resumes from stored data, for an embedded store (`LocalStore`) or for nodes."""

from __future__ import annotations

import logging
from collections.abc import Callable, Collection, Sequence
from contextlib import suppress
from dataclasses import replace
from functools import partial

from crescando.composition.assembly import Assembly, InitialProcesses
from crescando.composition.components import Components
from crescando.durability.catalog import plugin_of, with_state
from crescando.durability.directory import DataDirectory
from crescando.durability.disk import Disk
from crescando.durability.format import State
from crescando.durability.recovery import Recovery
from crescando.durability.set_aside import SET_ASIDE
from crescando.engine.base import Engine
from crescando.errors import PluginError
from crescando.registry import Plugin, select
from crescando.roles.storage.persistence import Journal
from crescando.routing.placement import rule_of
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.spec import ClusterSpec
from crescando.types import ProcessId, instance_of

_log = logging.getLogger(__name__)


def resume_assembly(
    spec: ClusterSpec,
    state: State,
    position: int,
    nodes: Collection[str],
    names: InitialProcesses | None = None,
) -> Assembly:
    """Return the assembly of a cluster that restarts from the state recovered at a log position.

    The stored ring is kept if the setting of the replication is unchanged, all its nodes are among `nodes`
    and the placement rule permits it; otherwise a new one is laid out. `names` are the initial processes, if
    some of those in `spec` are absent.
    """
    names, components = names or InitialProcesses.of(spec), Components.of(spec)
    _check_plugins(components, state)
    storages, positions = names.storages, dict(state.ring)
    initial: StoreConfig | None = None
    is_complete = len(state.ring) == len(positions) >= state.replication and positions.keys() <= set(nodes)
    if is_complete and spec.replication in (state.replication, state.founding_replication):
        kept = tuple(ProcessId("storage", node, 1) for node in positions)
        with suppress(PluginError):  # The labels or the placement have changed.
            founding = replace(components.founding(spec, kept, names.supers), replication=state.replication)
            setting = 0 if spec.replication == state.replication else spec.replication
            initial = replace(
                Rubberband.found(founding, list(positions.values())), founding_replication=setting
            )
            storages = kept
    initial = initial or _new_config(components, spec, storages, names.supers)
    config = with_state(initial, state)
    if components.placement is not None:
        # New options must not move stored rows out of their region.
        for problem in filter(None, map(rule_of(components.placement).table_refusal, config.tables)):
            raise PluginError(problem)
    # Hidden row keys contain log positions, so positions must never repeat.
    assembly = Assembly(spec, config=config, learned=max(0, instance_of(position)))
    assembly.names = replace(names, storages=storages)
    return assembly


def _new_config(
    components: Components, spec: ClusterSpec, storages: Sequence[ProcessId], supers: Sequence[ProcessId]
) -> StoreConfig:
    """Return a new configuration; it is under-replicated if there are too few storage processes."""
    feasible = replace(spec, replication=len(storages)) if len(storages) < spec.replication else spec
    config = components.make_config(feasible, tuple(storages), tuple(supers))
    if feasible is not spec and isinstance(config, Rubberband):
        return replace(config, ring=replace(config.ring, promised=spec.replication))
    return config


def _check_plugins(components: Components, state: State) -> None:
    """Require the stored routing, and the stored placement; only the latter's options may change."""
    if not state.members:
        return
    routing = plugin_of(state.routing) if state.routing else select("routing", "rubberband")
    if routing != components.routing:
        raise _mismatch(routing, components.routing)
    old, new = state.placement, components.placement
    if old is not None and (new is None or (old.name, old.version) != (new.name, new.version)):
        raise _mismatch(plugin_of(old), new)


def _mismatch(stored: Plugin, selected: Plugin | None) -> PluginError:
    def describe(plugin: Plugin | None) -> str:
        return f"{plugin} (version {plugin.version}, options {plugin.options})" if plugin else "none"

    return PluginError(
        f"the stored data needs {describe(stored)}, but {describe(selected)} is selected; install and select "
        "the original one, and use backup and restore to change it"
    )


class LocalStore:
    """Recovers an embedded cluster, whose storage processes all share one disk.

    `new_id` becomes the store's id if the disk is empty.
    """

    def __init__(
        self, disk: Disk, spec: ClusterSpec, make_engine: Callable[[str], Engine], new_id: str
    ) -> None:
        self._make_engine = make_engine
        self._directory = directory = DataDirectory(disk, spec.durability)
        marker = directory.marker
        recovery = Recovery([disk], marker.generation, partial=marker.kind == SET_ASIDE)
        if marker.kind == SET_ASIDE:
            _log.warning("%s was set aside and has only the key ranges of one node", disk.describe(""))
        is_same_size = len(recovery.state.ring) == spec.storages
        nodes = [process.node for process in InitialProcesses.of(spec).storages if is_same_size]
        self.assembly = resume_assembly(spec, recovery.state, recovery.position, nodes)
        directory.begin(recovery)
        self._recovered = {
            me: directory.recover(me, self.assembly.config, recovery, partial(make_engine, me.node))
            for me in self.assembly.names.storages
        }
        directory.prepare(recovery)
        directory.commit(marker.store or new_id, marker.generation + 1)

    def storage(self, me: ProcessId) -> tuple[Engine, Journal]:
        """Return the engine and the journal of a storage process that is about to start."""
        return self._recovered.pop(me, None) or (self._make_engine(me.node), self._directory.journal(me))
