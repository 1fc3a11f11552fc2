"""Runs the application under uvicorn or gunicorn, and sends it requests."""

import asyncio
import json
import os
import signal
import socket
import subprocess
import sys
from collections.abc import Iterator
from contextlib import contextmanager, suppress
from dataclasses import dataclass
from pathlib import Path
from typing import Any

from crescando.tools.demo.queries import Query

SERVERS = {
    "uvicorn": "benchmarks.web.app:asgi --fd {fd} --no-access-log --timeout-worker-healthcheck 60",
    "gunicorn": "benchmarks.web.app:wsgi --bind fd://{fd} --threads 16",
}
NO_RESPONSE = "the connection ended without a response"


@dataclass
class Server:
    """A running web server."""

    pid: int
    port: int
    n_workers: int
    n_unread: int = 0

    async def request(self, query: Query) -> dict[str, Any]:
        """Send a statement on a new connection, as a proxy does by default.

        A reset means that a worker has accepted the connection and closed it unread. That is sent again.
        """
        body, response = json.dumps(query).encode(), b""
        try:
            with socket.create_connection(("127.0.0.1", self.port)) as connection:
                connection.sendall(b"POST / HTTP/1.0\r\nContent-Length: %d\r\n\r\n%b" % (len(body), body))
                connection.setblocking(False)
                while received := await asyncio.get_running_loop().sock_recv(connection, 1 << 16):
                    response += received
            return json.loads(response.partition(b"\r\n\r\n")[2])
        except ConnectionResetError:
            self.n_unread += 1
            return await self.request(query)
        except ValueError:
            return {"error": response[:80].decode() or NO_RESPONSE, "applied": "unknown"}


@contextmanager
def serving(name: str, database: Path, n_workers: int) -> Iterator[Server]:
    with socket.create_server(("127.0.0.1", 0), backlog=1024) as listener:
        listener.setsockopt(socket.IPPROTO_TCP, socket.TCP_DEFER_ACCEPT, 10)  # See `Server.request`.
        arguments = f"{SERVERS[name]} --workers {n_workers} --log-level warning".format(fd=listener.fileno())
        process = subprocess.Popen(
            [sys.executable, "-m", name, *arguments.split()],
            cwd=Path(__file__).parents[2],
            env=os.environ | {"DATABASE": str(database)},
            pass_fds=[listener.fileno()],
            start_new_session=True,
        )
        try:
            yield Server(process.pid, listener.getsockname()[1], n_workers)
            process.terminate()
            process.wait(120)
        finally:
            with suppress(ProcessLookupError):
                os.killpg(process.pid, signal.SIGKILL)
            process.wait()
