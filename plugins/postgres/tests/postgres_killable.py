"""The server process of the kill tests, and the bugs that can be planted in it."""

import logging
import multiprocessing
import threading
import time
from contextlib import contextmanager

from crescando_postgres import __main__ as command
from crescando_postgres import service
from crescando_postgres.follow.connection import pgoutput, stream
from crescando_postgres.mirror import Mirror

from crescando.composition.durability import catalog, recovery
from crescando.composition.durability.journal import DiskJournal
from tests.cluster.nodes.clusters import PATIENCE_S

PRELOADED = [
    "crescando_postgres.__main__",
    "crescando.cluster.embedded",
    "crescando.cluster.remote",
    "crescando.composition.durable",
    "crescando.engine.scan.engine",
    "crescando.query.postgres.executor",
    "pyarrow.parquet",
    "crescando_postgres.follow.follower",
    "psycopg",
    "pandas",
    "pytest",  # Each child imports the main module again.
    "crescando.query.executor",
    "crescando.client.transactions.drafts.draft",
]


def writes_logged_later():
    original = DiskJournal.record

    def record(self, entries, results):
        if entries and self._flush():
            time.sleep(0.3)
        original(self, entries, results)

    DiskJournal.record = record


def nothing_abandoned():
    catalog.settled = recovery.settled = lambda state: state


def transactions_split():
    original = Mirror.update

    def update(self, *arguments):
        original(self, *arguments)
        self.flush(self.position)

    Mirror.update = update


def backlog_skipped():
    original = stream.streaming

    def streaming(options, start, *arguments):
        return original(options, start + 10_000, *arguments)

    stream.streaming = streaming


def toast_values_lost():
    pgoutput.UNCHANGED = None


def serve(pipe, arguments, plant, log):
    """Run the command; send its URL, and then the stored catalog in reply to each message."""
    original = service.serve

    def reply(backend):
        while True:
            pipe.recv()
            pipe.send(backend.config.layout().result()[1].catalog)

    def run(server, *arguments, **options):
        threading.Thread(target=reply, args=(server.store._dispatcher.backend,), daemon=True).start()
        original(server, *arguments, **options)

    if log:
        logging.basicConfig(filename=log, format="%(asctime)s %(message)s")
    if plant:
        globals()[plant]()
    service.serve = run
    service.announce = lambda line: pipe.send(line.removeprefix("listening on "))
    command.main(["--listen=127.0.0.1:0", *arguments])


class Server:
    """The command in a process of its own, which also reports its store's catalog."""

    def __init__(self, arguments, plant, log):
        # Forking from a process that has done the imports makes a restart cheap.
        context = multiprocessing.get_context("forkserver")
        context.set_forkserver_preload(PRELOADED)
        self._pipe, other = context.Pipe()
        self.process = context.Process(target=serve, args=(other, list(map(str, arguments)), plant, log))
        self.process.start()
        other.close()

    def receive(self):
        assert self._pipe.poll(PATIENCE_S)
        return self._pipe.recv()

    def catalog(self):
        self._pipe.send(None)
        return self.receive()


@contextmanager
def serving(*arguments, plant="", log=None):
    server = Server(arguments, plant, log)
    try:
        server.url = server.receive()
        yield server
    finally:
        server.process.kill()
        server.process.join()
