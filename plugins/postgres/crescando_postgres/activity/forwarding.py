"""Passes on the cancel requests for sessions that a server does not have."""

import asyncio

from crescando_postgres.activity.peers import Peers, Signal

BATCH_MAX = 1024
"""The requests that can wait for the next broadcast. Further ones are discarded."""

_KEY_LENGTHS = 4, 32
"""Those of the protocol versions 3.0 and 3.2."""


class CancelForwarder:
    """Broadcasts requests in batches, one at a time, because they need no authentication.

    A flood therefore costs the other servers one bounded message for each round trip. All state belongs to
    the event loop.
    """

    def __init__(self, peers: Peers) -> None:
        self._peers = peers
        self._batch: list[Signal] = []
        self._batch_sent = asyncio.Event()
        self._sender: asyncio.Task[None] | None = None

    async def forward(self, pid: int, key: bytes) -> None:
        """Wait until the other servers have handled a request, or have failed to respond."""
        if len(key) not in _KEY_LENGTHS or len(self._batch) >= BATCH_MAX:
            return
        self._batch.append(Signal("cancel with key", pid, key=key))
        if self._sender is None or self._sender.done():
            self._sender = asyncio.create_task(self._send_batches())
        await self._batch_sent.wait()

    async def close(self) -> None:
        """Discard the requests that have not been sent."""
        if self._sender is not None:
            self._sender.cancel()
            await asyncio.wait([self._sender])

    async def _send_batches(self) -> None:
        while self._batch:
            batch, sent = self._batch, self._batch_sent
            self._batch, self._batch_sent = [], asyncio.Event()
            try:
                await self._peers.broadcast(batch)
            finally:
                sent.set()
