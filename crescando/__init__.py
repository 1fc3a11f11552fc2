"""crescando: a main-memory, scan-only, elastic and strongly consistent relational store.

>>> import crescando
>>> from crescando import col
>>> with crescando.open() as store:
...     seats = store.create_table("seats", like={"flight": [1], "seat": ["1A"]}, primary_key="flight")
...     done = seats.insert([{"flight": 7, "seat": "3C"}, {"flight": 8, "seat": "9F"}]).result()
...     seats.select(where=col("seat").like("9%")).rows()
[(8, '9F')]

Routers put all operations into one log, and storage processes execute it in shared scans. Four layers do
that. Each has its abstract interface in a module ``base``, and plug-ins can replace it:

- ``transport``: channels between processes, over mutual TLS or within one program.
- ``consensus``: the order of the log, by Multi-Paxos.
- ``routing``: the processes that receive each message (``destset``, ``apply`` and ``suspects``).
- ``engine``: the rows and their shared scans, in NumPy, numexpr and numba.

``composition`` is the composition root: it selects an implementation of each layer, builds the processes and
runs them on an event loop. ``roles`` has the state machines of clients, storage processes and supervisors,
and ``locking`` those that grant locks.

A statement reaches that core through these packages, in this order:

- ``cluster``: `open` and `connect`, and the sessions that they return. It also runs and administers nodes.
- ``sql``, ``query`` and ``expressions``: the parser, the planner with its executors, and the type checker.
- ``client``: the table API, transactions, and the requests and handles in the caller's thread.

The other packages are:

- Libraries: ``compute`` (columns, functions and kernels), ``catalog`` (definitions and types) and ``common``.
- Applications: ``tools`` (the command line and the demo), ``dbapi``, ``spark`` and ``files``.
- ``testing``: the simulator, and conformance suites for plug-ins.

``docs/developers/internals/architecture.md`` shows their order, and follows a write and a join through them.
"""

import gc
import sys
from importlib.machinery import PathFinder
from typing import TYPE_CHECKING, Any

from crescando import errors
from crescando.common.lazy import import_in_turn

if TYPE_CHECKING:
    from crescando.catalog.constraints import Check, ForeignKey, Identity, Unique
    from crescando.catalog.datatypes.intervals import Interval
    from crescando.client import agg
    from crescando.client.bulk.load import Load
    from crescando.client.bulk.staged_part import StagedPart
    from crescando.client.bulk.tickets import LoadOutcome, LoadTicket, PartReceipt
    from crescando.client.data.answer import Answer
    from crescando.client.data.inference import schema_from
    from crescando.client.execution.answer_stream import AnswerStream
    from crescando.client.execution.dispatcher import LockSettings
    from crescando.client.execution.handles import (
        ReadHandle,
        WriteBatchHandle,
        WriteHandle,
    )
    from crescando.client.execution.outcome import WriteResult
    from crescando.client.execution.sql_types import SqlHandle, SqlResult
    from crescando.client.feeds.feed import Feed
    from crescando.client.feeds.subscription import ChangeBatch
    from crescando.client.locks.statements.advisory import AdvisoryLocks
    from crescando.client.scalar_functions import ScalarFunction, create_function, drop_function
    from crescando.client.table import Table
    from crescando.client.write_batch import WriteBatch
    from crescando.cluster.backups.backup import backup, list_backups
    from crescando.cluster.backups.restore import restore
    from crescando.cluster.embedded import open
    from crescando.cluster.remote import connect, connect_async
    from crescando.cluster.session.interactive import SerializableTransaction
    from crescando.cluster.session.pinned_snapshot import Pinned
    from crescando.cluster.session.store import Session, Store
    from crescando.composition.runtime.interpreter import tune_interpreter
    from crescando.expressions import functions
    from crescando.expressions.binder.arguments import expr
    from crescando.expressions.expression import Expr, col, lit, param
    from crescando.files import export_file, load_file
    from crescando.query.description import Description
    from crescando.registry import plugin
    from crescando.roles.protocol.pins import PinnedPart, PinTicket
    from crescando.schema import (
        ColumnDef,
        DataType,
        HashPartition,
        RangePartition,
        ReferencePartition,
        TableSchema,
    )

__version__ = "0.9.0.dev0"

__all__ = [
    "AdvisoryLocks",
    "Answer",
    "AnswerStream",
    "ChangeBatch",
    "Check",
    "ColumnDef",
    "DataType",
    "Description",
    "Expr",
    "Feed",
    "ForeignKey",
    "HashPartition",
    "Identity",
    "Interval",
    "Load",
    "LoadOutcome",
    "LoadTicket",
    "LockSettings",
    "PartReceipt",
    "PinTicket",
    "Pinned",
    "PinnedPart",
    "RangePartition",
    "ReadHandle",
    "ReferencePartition",
    "ScalarFunction",
    "SerializableTransaction",
    "Session",
    "SqlHandle",
    "SqlResult",
    "StagedPart",
    "Store",
    "Table",
    "TableSchema",
    "Unique",
    "WriteBatch",
    "WriteBatchHandle",
    "WriteHandle",
    "WriteResult",
    "agg",
    "backup",
    "col",
    "connect",
    "connect_async",
    "create_function",
    "drop_function",
    "errors",
    "export_file",
    "expr",
    "functions",
    "list_backups",
    "lit",
    "load_file",
    "open",
    "param",
    "plugin",
    "restore",
    "schema_from",
    "tune_interpreter",
]

_EXPORTS = {
    "catalog.constraints": "Check ForeignKey Identity Unique",
    "client.bulk.load": "Load",
    "client.bulk.staged_part": "StagedPart",
    "client.bulk.tickets": "LoadOutcome LoadTicket PartReceipt",
    "client.data.answer": "Answer",
    "client.data.inference": "schema_from",
    "client.execution.answer_stream": "AnswerStream",
    "client.execution.dispatcher": "LockSettings",
    "client.execution.handles": "ReadHandle WriteBatchHandle WriteHandle",
    "client.execution.outcome": "WriteResult",
    "client.execution.sql_types": "SqlHandle SqlResult",
    "client.feeds.feed": "Feed",
    "client.feeds.subscription": "ChangeBatch",
    "client.scalar_functions": "ScalarFunction create_function drop_function",
    "client.table": "Table",
    "client.write_batch": "WriteBatch",
    "cluster.embedded": "open",
    "cluster.remote": "connect connect_async",
    "catalog.datatypes.intervals": "Interval",
    "cluster.backups.backup": "backup list_backups",
    "cluster.backups.restore": "restore",
    "expressions.binder.arguments": "expr",
    "expressions.expression": "Expr col lit param",
    "files": "export_file load_file",
    "roles.protocol.pins": "PinnedPart PinTicket",
    "query.description": "Description",
    "registry": "plugin",
    "composition.runtime.interpreter": "tune_interpreter",
    "schema": "ColumnDef DataType HashPartition RangePartition ReferencePartition TableSchema",
    "cluster.session.interactive": "SerializableTransaction",
    "cluster.session.pinned_snapshot": "Pinned",
    "cluster.session.store": "Session Store",
    "client.locks.statements.advisory": "AdvisoryLocks",
}
"""The public names by module. They load on first use, because every pytest run imports this package."""

_HOMES = {name: module for module, names in _EXPORTS.items() for name in names.split()}
_MODULES = {"agg": "client.agg", "functions": "expressions.functions"}


def _import(module: str) -> Any:
    """Import a module without garbage collections, which would only delay the program's start."""
    name = f"{__name__}.{module}"
    if name in sys.modules or not gc.isenabled():
        return import_in_turn(name)
    try:
        gc.disable()
        return import_in_turn(name)
    finally:
        gc.enable()
        if not gc.get_freeze_count():  # Move the new objects to the oldest generation unexamined.
            gc.freeze()
            gc.unfreeze()


def __getattr__(name: str) -> Any:
    if name in _HOMES:
        found = getattr(_import(_HOMES[name]), name)
    elif name in _MODULES:
        found = import_in_turn(f"{__name__}.{_MODULES[name]}")
    elif name.isidentifier() and not name.startswith("_") and PathFinder.find_spec(name, __path__):
        found = import_in_turn(f"{__name__}.{name}")
    else:
        raise AttributeError(f"module {__name__!r} has no attribute {name!r}")
    globals()[name] = found
    return found


def __dir__() -> list[str]:
    return sorted({*globals(), *__all__})
