"""The server process of `test_postgres_kills`, and the bugs that can be planted in it."""

import threading
import time

from crescando_postgres import __main__ as command

from crescando.durability import catalog, recovery
from crescando.durability.journal import DiskJournal


def writes_logged_later():
    original = DiskJournal.record

    def record(self, entries, results):
        if entries and self._flush():
            time.sleep(0.3)
        original(self, entries, results)

    DiskJournal.record = record


def nothing_abandoned():
    catalog.settled = recovery.settled = lambda state: state


def serve(pipe, arguments, plant):
    """Run the command; send its URL, and then the stored catalog in reply to each message."""
    original = command._serve

    def reply(backend):
        while True:
            pipe.recv()
            pipe.send(backend.layout().result()[1].catalog)

    def run(server, announcement, **options):
        threading.Thread(target=reply, args=(server.store._dispatcher.backend,), daemon=True).start()
        original(server, announcement, **options)

    if plant:
        globals()[plant]()
    command._serve = run
    command.print = lambda line, **_: pipe.send(line.removeprefix("listening on "))
    command.main(["--listen=127.0.0.1:0", *arguments])
