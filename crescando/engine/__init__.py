"""The storage engine interface, and the code that both built-in engines share.

The statements that an engine executes, and its columns, expressions and kernels, are in `crescando.compute`.

Entry point: `base.BasicEngine` and its capabilities; `KvEngine` over a `RowStore` for simple back ends.
Reading order: base, plugin, validate, plan, then kv (the reference) and scan.
"""

from importlib import import_module
from typing import TYPE_CHECKING, Any

from crescando.compute.expressions.states import States
from crescando.compute.statement.load_steps import LoadStep
from crescando.compute.statement.operations import Entry, singles
from crescando.compute.statement.partition import row_positions
from crescando.compute.statement.shape import Apply, Column, ColumnRef, Kind, Operation, Parameter, Shape
from crescando.engine.base import (
    AccessPath,
    BasicEngine,
    BulkLoad,
    Cancelled,
    Engine,
    Explained,
    Failed,
    Image,
    Migration,
    Partials,
    PinnedRead,
    PinnedTables,
    Pins,
    ReadFault,
    Results,
    Rows,
    Strips,
    TransferChunk,
)
from crescando.engine.changes import Captured, ChangeCapture, Events
from crescando.engine.parallel import Workers
from crescando.engine.plugin import capabilities
from crescando.engine.write_results import Count, Rejection, Written

if TYPE_CHECKING:
    from crescando.engine.kv import KvEngine, RowStore

__all__ = [
    "AccessPath",
    "Apply",
    "BasicEngine",
    "BulkLoad",
    "Cancelled",
    "Captured",
    "ChangeCapture",
    "Column",
    "ColumnRef",
    "Count",
    "Engine",
    "Entry",
    "Events",
    "Explained",
    "Failed",
    "Image",
    "Kind",
    "KvEngine",
    "LoadStep",
    "Migration",
    "Operation",
    "Parameter",
    "Partials",
    "PinnedRead",
    "PinnedTables",
    "Pins",
    "ReadFault",
    "Rejection",
    "Results",
    "RowStore",
    "Rows",
    "Shape",
    "States",
    "Strips",
    "TransferChunk",
    "Workers",
    "Written",
    "capabilities",
    "row_positions",
    "singles",
]


def __getattr__(name: str) -> Any:
    # Imported lazily, because clients use this package but need no engine implementation.
    if name in ("KvEngine", "RowStore"):
        return getattr(import_module("crescando.engine.kv"), name)
    raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
