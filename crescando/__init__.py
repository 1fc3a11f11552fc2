"""crescando: a main-memory, scan-only, elastic and strongly consistent relational store.

>>> import crescando
>>> from crescando import col
>>> with crescando.open() as store:
...     seats = store.create_table("seats", like={"flight": [1], "seat": ["1A"]}, primary_key="flight")
...     done = seats.insert([{"flight": 7, "seat": "3C"}, {"flight": 8, "seat": "9F"}]).result()
...     seats.select(where=col("seat").like("9%")).rows()
[(8, '9F')]
"""

from __future__ import annotations

from typing import TYPE_CHECKING, Any

from crescando import errors
from crescando._moved import old_names
from crescando.catalog.constraints import Check, ForeignKey, Identity, Unique
from crescando.client import agg
from crescando.client.bulk.load import Load, StagedPart
from crescando.client.bulk.tickets import LoadOutcome, LoadTicket, PartReceipt
from crescando.client.data.answer import Answer
from crescando.client.data.inference import schema_from
from crescando.client.execution.dispatcher import LockSettings
from crescando.client.execution.handles import ReadHandle, TransactionHandle, WriteBatchHandle, WriteHandle
from crescando.client.execution.outcome import WriteResult
from crescando.client.execution.sql_types import SqlHandle, SqlResult
from crescando.client.feeds.feed import Feed
from crescando.client.feeds.subscription import ChangeBatch
from crescando.client.table import Table
from crescando.client.write_batch import Transaction, WriteBatch
from crescando.datatypes.intervals import Interval
from crescando.expressions import functions
from crescando.expressions.binder.arguments import expr
from crescando.expressions.expression import Expr, col, lit, param
from crescando.protocol.pins import PinnedPart, PinTicket
from crescando.query.description import Description
from crescando.registry import plugin
from crescando.runtime.interpreter import tune_interpreter
from crescando.schema import ColumnDef, DataType, HashPartition, RangePartition, TableSchema
from crescando.session.interactive import SerializableTransaction
from crescando.session.pinned_snapshot import Pinned
from crescando.session.store import Session, Store
from crescando.transactions.advisory import AdvisoryLocks

if TYPE_CHECKING:
    from crescando.cluster.embedded import open
    from crescando.cluster.remote import connect, connect_async
    from crescando.durability.backup import backup, restore
    from crescando.files import export_file, load_file

__version__ = "0.4.0"

__all__ = [
    "AdvisoryLocks",
    "Answer",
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
    "SerializableTransaction",
    "Session",
    "SqlHandle",
    "SqlResult",
    "StagedPart",
    "Store",
    "Table",
    "TableSchema",
    "Transaction",
    "TransactionHandle",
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
    "errors",
    "export_file",
    "expr",
    "functions",
    "lit",
    "load_file",
    "open",
    "param",
    "plugin",
    "restore",
    "schema_from",
    "tune_interpreter",
]


def __getattr__(name: str) -> Any:
    # Imported lazily: these load every layer, which code that only builds statements does not need.
    if name == "open":
        from crescando.cluster.embedded import open as open_store

        return open_store
    if name in ("connect", "connect_async"):
        from crescando.cluster import remote

        return getattr(remote, name)
    if name in ("backup", "restore"):
        from crescando.durability import backup as backups

        return getattr(backups, name)
    if name in ("load_file", "export_file"):
        from crescando import files

        return getattr(files, name)
    return old_names(__name__)(name)
