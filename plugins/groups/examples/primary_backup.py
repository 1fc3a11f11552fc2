"""A primary-backup key-value server whose slow backups skip overwritten values (PE02 chapter 6).

Run it with ``python plugins/groups/examples/primary_backup.py``.
"""

import json
import threading
import time
from contextlib import suppress

import crescando_groups
from crescando_groups import BlockedError, Group, Message, View
from crescando_groups.semantic import OperationAnnotator, OperationObserver

from crescando.errors import ClosedError


class Server:
    """One replica. The first member of the current view is the primary."""

    def __init__(self, group: Group, delay_s: float = 0.0) -> None:
        self.group, self.members, self.n_updates = group, group.topology.members, 0
        self.replica: OperationObserver[str, int] = OperationObserver()
        self.changed = threading.Condition()
        self._annotator, self._delay_s = OperationAnnotator(), delay_s
        self._acknowledged: dict[str, int] = {}
        self._unacknowledged: Message | None = None
        threading.Thread(target=self._read, daemon=True).start()

    @property
    def is_primary(self) -> bool:
        """Whether this server accepts writes."""
        return self.members[0] == self.group.me

    def write(self, changes: dict[str, int]) -> int:
        """Replicate an atomic change and return a ticket for `wait`. Call it from one thread only."""
        if not self.is_primary:
            raise RuntimeError(f"server {self.group.me!r} is a backup; write to {self.members[0]!r}")
        for key, value in changes.items():
            self._send(["update", key, value], self._annotator.update(key), None)
        return self._send(["commit"], self._annotator.commit(), None).number

    def wait(self, ticket: int) -> None:
        """Wait until every member of the view has applied a write; only then may its client get a reply."""
        with self.changed:
            if not self.changed.wait_for(
                lambda: all(self._acknowledged.get(member, 0) >= ticket for member in self.members), 30
            ):
                raise TimeoutError(f"write {ticket} was not acknowledged by all of {self.members}")

    def _send(self, fields: list[object], obsoletes: object, timeout_s: float | None) -> Message:
        return self.group.send(json.dumps(fields).encode(), obsoletes=obsoletes, timeout_s=timeout_s)

    def _read(self) -> None:
        with suppress(ClosedError):
            while self.group.me in self.members:
                if delivery := self.group.poll(0.05):
                    with self.changed:
                        self._apply(delivery)
                        self.changed.notify_all()
                    time.sleep(self._delay_s)
                if commit := self._unacknowledged:
                    # The reader must not block in `send`, which may be waiting for it to read.
                    with suppress(BlockedError):
                        self._send(["applied", commit.sender, commit.number], "applied", 0.0)
                        self._unacknowledged = None
            self.group.close()

    def _apply(self, delivery: Message | View) -> None:
        if isinstance(delivery, View):
            if delivery.members[0] != self.members[0]:
                self.replica.abort()  # The old primary's last write may be incomplete.
            self.members = delivery.members
            return
        match json.loads(delivery.payload):
            case ["update", key, value]:
                self.replica.update(key, value)
                self.n_updates += 1
            case ["commit"]:
                self.replica.commit()
                self._unacknowledged = delivery
            case ["applied", primary, ticket] if primary == self.group.me:
                self._acknowledged[delivery.sender] = ticket


def main() -> None:
    """Write with one slow backup, stop the primary, and continue on its successor."""
    with crescando_groups.local({"site": ["a", "b", "c"]}, protocol="semantic-views") as groups:
        a, b, c = Server(groups["a"]), Server(groups["b"]), Server(groups["c"], delay_s=0.02)
        tickets = [a.write({"checking": 100 - n, "savings": n}) for n in range(1, 101)]
        a.wait(tickets[-1])
        print(f"The slow backup read {c.n_updates} of 200 updates and holds {c.replica.state}.")

        groups["a"].close()
        with b.changed:
            b.changed.wait_for(lambda: b.is_primary, 30)
        b.wait(b.write({"checking": 30, "savings": b.replica.state["savings"] - 30}))
        print(f"After the fail-over, b holds {b.replica.state} and c holds {c.replica.state}.")


if __name__ == "__main__":
    main()
