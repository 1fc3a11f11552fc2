"""Bounds the age of the catalog by which a server authorizes statements.

A role's statement needs a catalog that was requested less than `LEASE_S` ago, and a revocation is reported
only `LEASE_S` after its commit. It thus holds on all servers, without a round trip for each statement.
"""

import asyncio
from math import inf
from time import monotonic

import crescando
from crescando_postgres.access.roles import Role, roles_of
from crescando_postgres.auth import READ_ONLY_USER, USER

LEASE_S = 0.05


class Lease:
    """The sessions of a server share one, and its requests. It belongs to the event loop."""

    def __init__(self, store: crescando.Session) -> None:
        self.store, self.end_s = store, -inf
        self._turn = asyncio.Lock()

    async def renew(self, margin_s: float = 0.0) -> None:
        """Fetch the catalog, unless the lease covers the time of this call and `margin_s` more."""
        needed_s = monotonic() + margin_s
        async with self._turn:
            if self.end_s < needed_s:
                end_s = monotonic() + LEASE_S
                await self.store.schemas_nowait()
                self.end_s = end_s

    async def role(self, user: str) -> Role | None:
        """Return the role that has a name now, if any. The built-in logins need no store, and have None."""
        if user in (USER, READ_ONLY_USER):
            return None
        await self.renew(LEASE_S)
        return roles_of(self.store.schemas()).by_name.get(user)
