"""Create a storage node's engine from a plug-in, wrapped so that it offers the full `Engine` interface.

An engine has a *capability* if it implements every method of that protocol. Using a missing one raises
`CapabilityError`, or fails the load step. The built-in engines are not wrapped.
"""

import weakref
from collections.abc import Callable, Collection, Sequence
from functools import partial
from itertools import groupby
from typing import TYPE_CHECKING, Any, cast

from msgspec.structs import replace

from crescando.common.lazy import lazy_import
from crescando.compute.statement.load_steps import Commit, LoadStep, Stage, deletion_of
from crescando.compute.statement.operations import Entry, is_join
from crescando.compute.statement.relations import NO_JOINS
from crescando.compute.statement.shape import CopyShape, JoinShape, MergeShape, Operation, Shape
from crescando.engine.base import (
    BasicEngine,
    BulkLoad,
    Cancelled,
    CapabilityError,
    Engine,
    Explained,
    Failed,
    Migration,
    Pins,
    Results,
)
from crescando.engine.changes import Captured, ChangeCapture
from crescando.engine.parallel import SERIAL, Workers
from crescando.errors import PluginError, StatementError
from crescando.registry import Plugin, select
from crescando.schema import TableSchema
from crescando.types import ProcessId, Scope

if TYPE_CHECKING:
    from crescando.engine import validate
    from crescando.engine.staged_copies import StagedCopies, staged_in
    from crescando.engine.staged_pins import pin_copy, staged_schema
else:
    lazy_import(globals(), "crescando.engine", "validate")
    lazy_import(globals(), "crescando.engine.staged_copies", "StagedCopies", "staged_in")
    lazy_import(globals(), "crescando.engine.staged_pins", "pin_copy", "staged_schema")

_CAPABILITIES: dict[str, type] = {
    "migration": Migration,
    "pins": Pins,
    "bulk load": BulkLoad,
    "change capture": ChangeCapture,
}

_RETURN_HANDLES = frozenset({"image", "pin", "pin_staged", "read"})
"""Methods that return a plug-in's object, which must be wrapped too."""


def missing_methods(engine: object, contract: type) -> list[str]:
    """Return the methods of a protocol that an engine lacks or has set to None."""
    names = (name for name in vars(contract) if name[0] != "_")
    return [name for name in names if not callable(getattr(engine, name, None))]


def capabilities(engine: object) -> frozenset[str]:
    """Return which of ``migration``, ``pins``, ``bulk load`` and ``change capture`` an engine implements."""
    if isinstance(engine, _EngineAdapter):
        engine = engine._inner
    return frozenset(name for name, each in _CAPABILITIES.items() if not missing_methods(engine, each))


def create_engine(plugin: Plugin, workers: Workers, node: str, *, durable: bool = False) -> Engine:
    """Create an engine for the storage node named `node`; `durable` if the node has a data directory."""
    engine = plugin.call(workers)
    if plugin.name in ("scan", "kv"):  # The built-in engines are complete.
        return cast("Engine", engine)
    if missing := missing_methods(engine, BasicEngine):
        raise PluginError(
            f"{plugin} returned a {type(engine).__name__} that lacks {', '.join(missing)}; "
            "implement crescando.engine.BasicEngine"
        )
    adapter = _EngineAdapter(engine, plugin)
    if durable:
        adapter.require("migration", "a data directory")
    if hasattr(engine, "open"):
        adapter.open(node)
    if hasattr(engine, "close"):
        # A scan thread may outlive its process, so only the last reference can close the engine.
        weakref.finalize(adapter, engine.close)
    return cast("Engine", adapter)


def _refused(entry: Operation | LoadStep, kind: str, message: str) -> Results:
    failed = Failed(entry.number, entry.position, entry.scope, kind, (), message)
    return Results(ProcessId("", ""), entry.sender, entry.position, failed=(failed,))


def _with_tuples(entry: Entry) -> Entry:
    """Convert a `Row` or `EncodedRows` to the tuple that the plug-in contract specifies."""
    if isinstance(entry, Operation):
        return replace(entry, parameters=tuple(entry.parameters))
    if isinstance(entry, LoadStep) and isinstance(entry.work, Stage):
        return replace(entry, work=replace(entry.work, columns=tuple(entry.work.columns)))
    return entry


def _commits_removals(entry: Entry) -> bool:
    return isinstance(entry, LoadStep) and isinstance(entry.work, Commit) and entry.work.has_removals


def _has_deletion(entry: Entry) -> bool:
    return isinstance(entry, LoadStep) and deletion_of(entry.work) is not None


class _PluginProxy:
    """Forwards calls to a plug-in's object and converts its exceptions to a `PluginError` that names it."""

    def __init__(self, inner: Any, plugin: Plugin) -> None:
        self._inner = inner
        self._plugin = plugin

    def __getattr__(self, name: str) -> Any:
        member = getattr(self._inner, name)
        return partial(self._call, name) if callable(member) else member

    def _call(self, name: str, *arguments: Any) -> Any:
        if name in ("execute", "execute_or_defer") and any(map(is_join, arguments[0])):
            # Joins are not part of the plug-in contract. An engine could mistake one for a read of one table.
            others = [each for each in arguments[0] if not is_join(each)]
            refused = [_refused(each, "unsupported", NO_JOINS) for each in arguments[0] if is_join(each)]
            return [*(self._call(name, others, *arguments[1:]) if others else ()), *refused]
        try:
            result = getattr(self._inner, name)(*arguments)
        except Exception as error:
            if name == "read" and isinstance(error, StatementError):
                raise
            raise PluginError(
                f"{self._plugin} failed in {name}(): {type(error).__name__}: {error}"
            ) from error
        return _PluginProxy(result, self._plugin) if name in _RETURN_HANDLES else result


class _EngineAdapter(_PluginProxy):
    """Supplies defaults for optional methods and refuses work that needs a missing capability."""

    stores_segments = has_branches = False
    """Even a plug-in that derives from the scan engine gets its rows through the documented methods."""

    def __init__(self, inner: Any, plugin: Plugin) -> None:
        super().__init__(inner, plugin)
        self._capabilities = capabilities(inner)
        self._copies: StagedCopies | None = None
        if "bulk load" in self._capabilities and not (
            self._optional("pin_staged") or "migration" in self._capabilities
        ):
            self._copies = StagedCopies()
        self.removals_refusal = ""
        if not getattr(inner, "supports_global_keys", False):
            self.removals_refusal = (
                f"{plugin} lacks supports_global_keys, which a load needs to match rows by a primary key "
                "without the partition key; use another engine, or partition the table by its primary key"
            )
        self.deletion_refusal = ""
        if not getattr(inner, "supports_replace_where", False):
            self.deletion_refusal = (
                f"{plugin} lacks supports_replace_where, which a load needs to replace the rows that match "
                "a predicate; use another engine, or delete and insert them in a transaction"
            )

    def _refusal(self, capability: str, use: str) -> str:
        return f"{self._plugin} lacks the {capability} capability, which {use} needs; use another engine"

    def require(self, capability: str, use: str) -> None:
        if capability not in self._capabilities:
            raise CapabilityError(self._refusal(capability, use))

    def _optional(self, name: str) -> Callable[..., Any] | None:
        return partial(self._call, name) if callable(getattr(self._inner, name, None)) else None

    def execute(self, entries: Sequence[Entry], cancelled: Cancelled | None = None) -> list[Results]:
        entries = list(map(_with_tuples, entries))
        if self.removals_refusal and any(map(_commits_removals, entries)):
            # Staging refuses such loads, so this is another engine's log. Skipping it would lose the load.
            raise PluginError(self.removals_refusal)
        if self.deletion_refusal and any(map(_has_deletion, entries)):
            raise PluginError(self.deletion_refusal)  # Likewise; the engine would keep the replaced rows.
        if any(isinstance(x, Operation) and type(x.shape) in (CopyShape, MergeShape) for x in entries):
            # The engine would take it for an update, and lose the rows.
            raise PluginError(validate.SCAN_ENGINE_ONLY)
        if self._copies is not None:
            self._copies.note(entries)
        if "bulk load" in self._capabilities:
            return list(self._call("execute", entries, cancelled))
        results: list[Results] = []
        for is_load, group in groupby(entries, lambda entry: isinstance(entry, LoadStep)):
            if is_load:
                results += (self._refuse(step) for step in group if isinstance(step, LoadStep))
            else:
                results += self._call("execute", list(group), cancelled)
        return results

    def _refuse(self, step: LoadStep) -> Results:
        return _refused(step, "invalid", self._refusal("bulk load", "an atomic load"))

    def statistics(self) -> dict[str, int]:
        return {"pinned_bytes": 0, "staged_rows": 0, "loads": 0, **self._call("statistics")}

    def explain(self, shape: Shape, parameters: tuple[Any, ...]) -> Any:
        if isinstance(shape, JoinShape):
            return Explained(fault=f"{self._plugin} cannot explain a join")
        explain = self._optional("explain")
        return explain(shape, parameters) if explain else Explained(fault=f"{self._plugin} lacks explain()")

    def reclaim(self) -> None:
        if reclaim := self._optional("reclaim"):
            reclaim()

    def pin(self, tables: Sequence[int]) -> Any:
        self.require("pins", "a pinned snapshot")
        return self._call("pin", tables)

    def pin_staged(self, load: str, table: TableSchema, columns: Sequence[int], owned: Scope) -> Any:
        self.require("bulk load", "an atomic load")
        if pin_staged := self._optional("pin_staged"):
            return pin_staged(load, table, columns, owned)
        chunks = (
            staged_in(self.image(owned), load) if self._copies is None else self._copies.chunks(load, table)
        )
        return pin_copy(select("engine", "scan").call(SERIAL), chunks, staged_schema(table, columns), owned)

    def capture(self, tables: Collection[int]) -> None:
        self.require("change capture", "a change feed")
        self._call("capture", tables)

    def take_changes(self) -> list[Captured]:
        changes: list[Captured] = self._call("take_changes")
        if not self.removals_refusal:
            return changes
        # Such an engine need not report the global key after a delete.
        return [
            Captured(x.table, x.version, x.position, x.events.with_deleted_values()) if x.events else x
            for x in changes
        ]

    def weigh(self, scope: Scope) -> Any:
        # Moves are planned before they are refused; equal sizes also keep the balancer idle.
        weigh = self._optional("weigh")
        return weigh(scope) if weigh else (0, 0)

    def _migrate(self, name: str, *arguments: Any) -> Any:
        self.require("migration", "moving or copying rows")
        return self._call(name, *arguments)

    def image(self, scope: Scope) -> Any:
        return self._migrate("image", scope)

    def digest(self, *arguments: Any) -> Any:
        return self._migrate("digest", *arguments)

    def shadow(self, ranges: Scope) -> _EngineAdapter:
        return _EngineAdapter(self._migrate("shadow", ranges), self._plugin)

    def adopt(self, other: _EngineAdapter) -> None:
        self._migrate("adopt", other._inner)
