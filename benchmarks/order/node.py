"""One operating-system process of the ordering path: ``python -m benchmarks.order.node``.

Rules of the file: the core and its driver are the product's own. The parent
speaks one JSON line at a time on standard input, and gets one line back for
each; the process ends when that input ends. The first argument says what to be.
"""

import asyncio
import json
import random
import sys
from collections.abc import Callable
from pathlib import Path
from typing import Any

from benchmarks.order.cores import Destination
from benchmarks.order.event_loop import run
from benchmarks.order.hosting import Processes, assembly_of
from crescando.cluster.nodes.address_book import AddressBook
from crescando.composition.runtime.interpreter import tune_interpreter
from crescando.composition.runtime.loop import LoopScheduler
from crescando.process import ProcessCore
from crescando.roles.protocol import codec as wire
from crescando.roles.protocol.discovery import ProcessAddress
from crescando.routing.ecast.application import Application
from crescando.routing.ecast.router import Router
from crescando.transport.credentials import FileCredentials
from crescando.transport.sockets import SocketTransport
from crescando.types import ProcessId


def transport_of(book: AddressBook, me: ProcessId, tls_folder: str) -> SocketTransport:
    """Give the transport of one process; without a folder of certificates nothing is encrypted."""
    credentials = FileCredentials(Path(tls_folder, f"{me.role}-{me.node}.pem")) if tls_folder else None
    return SocketTransport(
        asyncio.get_running_loop(),
        codec=(wire.encode, wire.decoder_for),
        locate=book.locate,
        credentials=credentials,
    )


def _core(order: dict[str, Any]) -> ProcessCore:
    me = ProcessId(*order["me"])
    assembly = assembly_of(
        routers=order["routers"],
        storages=order["storages"],
        replication=order["replication"],
    )
    if me.role == "router":
        return assembly.router(me, random.Random(order["seed"]))
    multicast = Application(me, assembly.names.routers)
    return Destination(me, multicast)


def _report(core: ProcessCore, faults: list[str]) -> dict[str, Any]:
    report: dict[str, Any] = {"faults": faults}
    if isinstance(core, Router):
        report["attempt"] = core.broadcast.ballot.attempt
    if isinstance(core, Destination):
        report |= {"applied": core.n_applied, "keys": len(core.map)}
    return report


def _say(**line: Any) -> None:
    print(json.dumps(line), flush=True)


async def _lines() -> asyncio.StreamReader:
    reader = asyncio.StreamReader(limit=1 << 20)
    await asyncio.get_running_loop().connect_read_pipe(
        lambda: asyncio.StreamReaderProtocol(reader), sys.stdin
    )
    return reader


async def serve(order: dict[str, Any]) -> None:
    """Be one process until the parent is gone."""
    book = AddressBook()
    core = _core(order)
    transport = transport_of(book, core.me, order["tls"])
    processes = Processes(transport, LoopScheduler(asyncio.get_running_loop()))
    _say(listening=await transport.listen(("127.0.0.1", 0)))
    lines = await _lines()
    tune_interpreter()
    answers: dict[str, Callable[[], dict[str, Any]]] = {
        "report": lambda: _report(core, processes.faults),
    }
    while line := await lines.readline():
        said = json.loads(line)
        if "places" in said:
            book.learn(ProcessAddress(*place) for place in said["places"])
            if not processes.pumps:
                processes.run(core)
            _say(started=str(core.me))
        else:
            _say(**answers[said["ask"]]())


if __name__ == "__main__":
    run(serve(json.loads(sys.argv[1])))
