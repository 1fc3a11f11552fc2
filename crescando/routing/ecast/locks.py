"""Run the lock manager beside a lead router, which passes it the clients' messages and the Config."""

from functools import cached_property
from typing import Any

from crescando.locking.lock_manager import LockManager
from crescando.locking.messages import NamedKey
from crescando.process import Output
from crescando.routing.base import Config
from crescando.routing.catalog import EMPTY_CATALOG, Catalog
from crescando.routing.ecast.mseq import MSeq
from crescando.schema import TableSchema
from crescando.types import ProcessId


class LoggedLocks:
    """The `locking.logged.LoggedState` of a Config, which need not have a catalog."""

    def __init__(self, config: Config) -> None:
        self.config = config
        self._catalog: Catalog = getattr(config, "catalog", EMPTY_CATALOG)

    @cached_property
    def clients(self) -> frozenset[ProcessId]:
        """See `LoggedState.clients`."""
        return frozenset(each for each in self.config.members() if each.role == "client")

    def table(self, table: int) -> TableSchema | None:
        """See `LoggedState.table`."""
        return self._catalog.by_id(table)

    def named_holder(self, request: NamedKey, client: ProcessId) -> ProcessId | None:
        """See `LoggedState.named_holder`."""
        for each in self._catalog.locks:
            is_other = (each.process, each.owner) != (client, request.owner)
            if each.name == request.name and is_other and (each.is_exclusive or request.is_exclusive):
                return each.process
        return None


class HostedLocks:
    """The manager of one term of leadership."""

    def __init__(self, config: Config, now_s: float) -> None:
        self.manager = LockManager(now_s)
        self.config, self._state = config, LoggedLocks(config)

    def flush(self, mseq: MSeq[Any], now_s: float, out: Output, *, is_current: bool) -> None:
        """Add the manager's messages to a turn's output, at its `wake_at_s` or after a change of `config`."""
        if mseq.config is not self.config:
            self.config, self._state = mseq.config, LoggedLocks(mseq.config)
        out.send += self.manager.flush(self._state, mseq.position, now_s, is_current=is_current)
