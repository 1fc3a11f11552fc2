"""How long a status waits for nodes that hang."""

import asyncio
from typing import Any

import pytest

from crescando.cluster.nodes.address_book import AddressBook
from crescando.cluster.nodes.discovery import REPLY_S
from crescando.cluster.remote import STATUS_S, UNRESPONSIVE_S, RemoteCluster
from crescando.roles.protocol.discovery import NODE, ProcessAddress
from crescando.types import ProcessId


class _Asking:
    """Answers for some nodes, and notes how long it was given for each."""

    def __init__(self, silent: set[str]) -> None:
        self.silent = silent
        self.given_s: dict[str, float] = {}

    async def ask(self, node: ProcessId, timeout_s: float) -> Any:
        self.given_s[node.node] = timeout_s
        return None if node.node in self.silent else object()


class _Done:
    def __init__(self, value: Any) -> None:
        self._value = value

    def result(self, timeout_s: float) -> Any:
        return self._value


@pytest.fixture
def cluster(monkeypatch: pytest.MonkeyPatch) -> RemoteCluster:
    found = object.__new__(RemoteCluster)
    found._addresses = AddressBook([ProcessAddress(NODE, name, "127.0.0.1", 1) for name in ("r1", "s1")])
    found._unresponsive = set()
    monkeypatch.setattr(found, "_run", lambda coroutine: _Done(asyncio.run(coroutine)))
    monkeypatch.setattr(found, "_refresh", lambda: None)
    return found


def test_who_was_silent_is_not_waited_for_again_until_it_answers(cluster: RemoteCluster) -> None:
    asking = _Asking({"s1"})
    cluster._node_client = asking  # type: ignore[assignment]

    told = cluster.described(patience_s=STATUS_S)
    assert (told["r1"] is None, told["s1"]) == (False, None)
    assert asking.given_s == {"r1": STATUS_S, "s1": STATUS_S}
    asking.silent = set()
    assert None not in cluster.described(patience_s=STATUS_S).values()
    assert asking.given_s == {"r1": STATUS_S, "s1": UNRESPONSIVE_S}
    cluster.described()
    assert asking.given_s == {"r1": REPLY_S, "s1": REPLY_S}
