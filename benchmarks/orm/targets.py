"""Starts and fills the databases, and sends requests to the application on each."""

import json
from collections.abc import Iterator
from contextlib import ExitStack, closing, contextmanager
from pathlib import Path
from tempfile import TemporaryDirectory
from typing import Any
from urllib.parse import urlencode

from anyio.from_thread import BlockingPortal, start_blocking_portal
from sqlalchemy import text

from benchmarks import oltp
from benchmarks.orm import data, sqlite
from benchmarks.orm.database import AsyncDatabase, Database, Work
from benchmarks.orm.service import create_app
from benchmarks.peers.databases.postgres_server import BULK_SETTINGS, PostgresServer
from benchmarks.peers.processes import free_ports

NAMES = ("embedded", "async", "server", "postgres", "sqlite")


class Target:
    """The application on one database, with its event loop. Any thread may call it."""

    def __init__(self, database: Database, loop: BlockingPortal) -> None:
        self._database, self._loop, self._app = database, loop, create_app(database)

    def run(self, work: Work, *arguments: Any) -> Any:
        return self._loop.call(self._database.run, work, *arguments)

    def timed(self, work: Work, *arguments: Any) -> tuple[Any, float]:
        return self._loop.call(self._database.timed, work, *arguments)

    def request(self, route: str, body: object = None, **query: object) -> tuple[int, Any]:
        """Send a request through ASGI, and return the status and the body, or 500 and the exception."""
        scope = {"type": "http", "method": "POST", "path": f"/{route}"}
        scope |= {
            "query_string": urlencode(query).encode(),
            "headers": [(b"content-type", b"application/json")],
        }
        sent: list[dict[str, Any]] = []

        async def receive() -> dict[str, Any]:
            return {"type": "http.request", "body": json.dumps(body, default=str).encode()}

        async def send(message: dict[str, Any]) -> None:
            sent.append(message)

        try:
            self._loop.call(self._app, scope, receive, send)
        except Exception as error:  # noqa: BLE001
            return 500, str(error)[:300]
        return sent[0]["status"], json.loads(sent[1]["body"])


@contextmanager
def started(name: str, n_rows: int) -> Iterator[Target]:
    """Yield the application on a new, durable database with `n_rows` events."""
    with ExitStack() as stack:
        database = _database(name, stack)
        loop = stack.enter_context(start_blocking_portal())
        stack.callback(loop.call, database.close)
        target = Target(database, loop)
        if name == "sqlite":
            target.run(sqlite.fill, n_rows)
        else:
            target.run(data.migrate, "tables")
            target.run(data.execute, [data.ACCOUNTS, data.EVENTS, data.COUNTERS], n_rows)
            target.run(data.migrate, "head")
        if name == "postgres":
            with database.engine.connect().execution_options(isolation_level="AUTOCOMMIT") as connection:
                connection.execute(text("VACUUM ANALYZE"))
        yield target


def _database(name: str, stack: ExitStack) -> Database:
    if name == "server":
        url = stack.enter_context(oltp.crescando_server()).url
    elif name == "postgres":
        (port,) = free_ports(1)
        settings = BULK_SETTINGS | {"shared_buffers": "1GB", "timezone": "UTC"}
        stack.enter_context(closing(PostgresServer(oltp.ON_DISK, port=port, settings=settings)))
        url = oltp.Server(port, "bench", "postgres").url
    else:
        path = Path(stack.enter_context(TemporaryDirectory()), "db")
        if name == "sqlite":
            return sqlite.database(f"sqlite:///{path}")
        return (AsyncDatabase if name == "async" else Database)(f"crescando:///{path}?reuse=false")
    return Database(url.replace("postgresql:", "postgresql+psycopg:"))
