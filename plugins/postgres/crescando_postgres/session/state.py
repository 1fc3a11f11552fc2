"""What the system views of sessions read, in addition to the catalog."""

from dataclasses import dataclass
from functools import cached_property

from crescando_postgres import catalog
from crescando_postgres.activity.backends import Backends
from crescando_postgres.activity.peers import Peers
from crescando_postgres.activity.records import ListedSession
from crescando_postgres.activity.siblings import Siblings
from crescando_postgres.session.interrupts import Interrupts
from crescando_postgres.session.statements import Plan, Portal, Registry


@dataclass(eq=False, kw_only=True)
class SessionState(catalog.Session):
    """The server's state for one statement. The session waits meanwhile, so a worker thread may read it."""

    backends: Backends
    peers: Peers
    siblings: Siblings
    interrupts: Interrupts
    statements: Registry[Plan]
    portals: Registry[Portal]

    @cached_property
    def all_sessions(self) -> dict[int, ListedSession]:
        """The sessions of all servers as the statement first saw them, so that its joins are consistent."""
        return self.peers.list_sessions()
