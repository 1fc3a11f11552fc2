"""The application, for ASGI and WSGI. A request is a statement and its parameters, in JSON.

``DATABASE`` names a crescando directory, or a file that ends in ``.sqlite``.
"""

import asyncio
import json
import os
import sqlite3
import threading
from collections.abc import Callable
from typing import Any

import crescando
from crescando.errors import CrescandoError

PATH = os.environ["DATABASE"]

store = None if PATH.endswith(".sqlite") else crescando.open(PATH, shared=True, reuse=False)
_thread = threading.local()


def _on_sqlite(sql: str, params: list[Any]) -> Any:
    if not hasattr(_thread, "connection"):
        _thread.connection = sqlite3.connect(PATH, timeout=60, isolation_level=None)
        _thread.connection.executescript(
            "PRAGMA mmap_size = 2000000000; PRAGMA synchronous = NORMAL; PRAGMA temp_store = MEMORY"
        )
    cursor = _thread.connection.execute(sql, params)
    return cursor.fetchall() if cursor.description else cursor.rowcount


def _value(result: Any) -> Any:
    return result.rows() if isinstance(result, crescando.Answer) else result.affected


def _encoded(**reply: Any) -> bytes:
    is_holder = store is not None and store.cluster.is_holder
    # A sum of bigint is a Decimal.
    return json.dumps({"pid": os.getpid(), "is_holder": is_holder, **reply}, default=int).encode()


def _failure(error: CrescandoError) -> bytes:
    return _encoded(error=f"{type(error).__name__}: {error}", applied=getattr(error, "applied", "no"))


def wsgi(environ: dict[str, Any], start_response: Callable[..., Any]) -> list[bytes]:
    sql, params = json.load(environ["wsgi.input"])
    try:
        body = _encoded(value=_on_sqlite(sql, params) if store is None else _value(store.sql(sql, params)))
    except CrescandoError as error:
        body = _failure(error)
    start_response("200 OK", [("Content-Length", str(len(body)))])
    return [body]


async def asgi(scope: dict[str, Any], receive: Callable[[], Any], send: Callable[[Any], Any]) -> None:
    if scope["type"] == "lifespan":
        await receive()
        await send({"type": "lifespan.startup.complete"})
        await receive()
        if store is not None:
            await asyncio.to_thread(store.close)
        await send({"type": "lifespan.shutdown.complete"})
        return
    sql, params = json.loads((await receive())["body"])
    try:
        if store is not None:
            body = _encoded(value=_value(await store.sql_nowait(sql, params)))
        elif sql.startswith("SELECT") and sql.endswith("id = ?"):  # A thread would cost more than the lookup.
            body = _encoded(value=_on_sqlite(sql, params))
        else:
            body = _encoded(value=await asyncio.to_thread(_on_sqlite, sql, params))
    except CrescandoError as error:
        body = _failure(error)
    await send(
        {"type": "http.response.start", "status": 200, "headers": [(b"content-length", b"%d" % len(body))]}
    )
    await send({"type": "http.response.body", "body": body})
