"""The state of a routing plug-in in a backup, and its restoration.

The state takes effect before the first table is created, so that it decides placement, and an interrupted
restore cannot leave complete tables without it. Meanwhile, the restoring session is exempt from the plug-in's
refusals for those tables. A state that cannot be applied causes a warning, and the rows are restored anyway.
"""

import warnings
from collections.abc import Callable
from contextlib import suppress
from typing import Any

import msgspec
from msgspec.structs import replace

from crescando.composition.durability.catalog import directory_of, plugin_of, stored_plugin
from crescando.composition.durability.format import State
from crescando.errors import CrescandoError, PluginError, RefusedError
from crescando.registry import canonical_name
from crescando.routing.control import Restore
from crescando.routing.rubberband.config import Rubberband
from crescando.routing.store import StoreConfig
from crescando.routing.tables import BaseConfig, SavedState, TableConfig
from crescando.types import FULL_RING


def with_routing(state: State, config: StoreConfig, saved: bytes) -> State:
    """Return a backup's state with the routing plug-in, its `saved` state and its candidate nodes."""
    if isinstance(config, Rubberband):
        return state
    return replace(
        state, routing=stored_plugin(config.plugin), routing_state=saved.decode(), members=_founders(config)
    )


def _founders(config: StoreConfig) -> tuple[str, ...]:
    return tuple(sorted(map(directory_of, config.holders((FULL_RING,)))))


class RoutingRestore:
    """A context that exempts a restore from the plug-in's refusals. `order` logs a message and waits."""

    def __init__(self, state: State, config: StoreConfig, order: Callable[[Restore], object]) -> None:
        self._state, self._config, self._order = state, config, order
        self._message: Restore | None = None
        self._previous = ""
        self._warning = ""

    def __enter__(self) -> RoutingRestore:
        if self._state.routing is not None:
            try:
                if (message := self._plan()) is not None:
                    self._order(Restore(message.tables))
                    self._message = message
            except (PluginError, RefusedError, ValueError, msgspec.MsgspecError) as error:
                self._warning = f"is not restored: {error}"
        return self

    def __exit__(self, *_: object) -> None:
        if self._message is not None:
            with suppress(CrescandoError):  # The exemption also ends with the session.
                self._order(Restore())

    def apply(self) -> None:
        """Replace the plug-in's state, and warn of what is not restored."""
        if self._warning and self._state.routing is not None:
            subject = f"the backup's state of {plugin_of(self._state.routing)}"
            warnings.warn(f"{subject} {self._warning}; repeat the commands that still apply", stacklevel=4)
        if self._message is not None:
            self._order(self._message)

    def undo(self) -> None:
        """Reinstate the store's own state."""
        if self._message is not None:
            self._order(Restore(rules=self._previous))

    def _plan(self) -> Restore | None:
        """Return the message that applies the state, or None if the store's options already yield it."""
        state, config = self._state, self._config
        assert state.routing is not None
        if config.plugin.name != canonical_name(plugin_of(state.routing).name):
            raise PluginError(f"this store uses {config.plugin}")
        if not isinstance(config, TableConfig):
            raise PluginError("only a plug-in derived from BaseConfig has a stored state")
        saved = msgspec.json.decode(state.routing_state, type=SavedState)
        fields = msgspec.json.decode(saved.state)
        old, new = msgspec.json.decode(state.routing.options), msgspec.json.decode(config.plugin.options)

        def rules_of(values: dict[str, Any]) -> BaseConfig:
            return msgspec.json.decode(msgspec.json.encode(values), type=config.rules_type)

        # A restore is the way to change options, so those that differ take precedence.
        changed = {name: value for name, value in new.items() if name not in old or old[name] != value}
        rules, initial = rules_of(fields | changed), rules_of(new)
        if rules != rules_of(fields) != rules_of(old):
            self._warning = f"is overridden by this store's options {', '.join(changed)}"
        if rules == initial:
            return None
        if config.rules not in (initial, rules):
            raise PluginError("commands have changed this store's own state")
        nodes = tuple(sorted(each.node for each in config.holders((FULL_RING,))))
        rules.validate(nodes)
        holders = {table.name: saved.holders[table.id] for table in state.tables if not table.view}
        if absent := sorted({node for each in holders.values() for node in each}.difference(nodes)):
            self._warning = self._warning or f"placed tables on {', '.join(absent)}, which this store lacks"
        keeps_holders = not changed and _founders(config) == state.members
        self._previous = msgspec.json.encode(config.rules).decode()
        return Restore(holders, keeps_holders, msgspec.json.encode(rules).decode())
