"""What the main process and a worker exchange.

Over their control channel, the main process sends `Start` and then, periodically, an `Update`. The worker
answers each update with a `Report`. Either side stops the worker by closing the channel.

A reload has two phases, so that it changes the credentials of all workers or of none. With generation 4 in
force:

1. Updates carry generation 5 as `proposed`. Each worker builds its verifiers and its TLS context, which can
   fail, and reports the outcome. It still uses generation 4.
2. If all have succeeded, updates carry generation 5 as `credentials`, and each worker switches to what it has
   built. Otherwise the proposal is withdrawn, and the next reload proposes generation 6.
"""

import mmap

import msgspec

from crescando_postgres.activity.backends import Census, Counters
from crescando_postgres.endpoint import TlsContext
from crescando_postgres.follow.progress.relay import FollowerReport
from crescando_postgres.limits import Limits

_ANY_BYTES = "surrogateescape"


class StoreAddress(msgspec.Struct, frozen=True):
    """The arguments of `crescando.connect`. `target` and `tls` are encoded paths, which need not be UTF-8."""

    target: bytes
    tls: bytes
    client: str = "app"
    transport: str = "tls"


class Credentials(msgspec.Struct, frozen=True):
    """Both passwords, which need not be UTF-8, and the TLS files in force. A reload raises `generation`."""

    owner: bytes
    reader: bytes | None
    pem: bytes | None
    generation: int

    @staticmethod
    def of(owner: str, reader: str | None, tls: TlsContext | None, generation: int) -> Credentials:
        """Encode the passwords."""
        encoded = None if reader is None else reader.encode(errors=_ANY_BYTES)
        pem = None if tls is None else tls.pem
        return Credentials(owner.encode(errors=_ANY_BYTES), encoded, pem, generation)

    def passwords(self) -> tuple[str, str | None]:
        """Return the passwords of the owner and of the read-only user."""
        reader = None if self.reader is None else self.reader.decode(errors=_ANY_BYTES)
        return self.owner.decode(errors=_ANY_BYTES), reader


class Start(msgspec.Struct, frozen=True):
    """The settings of a worker. `identity` is a random value that the processes of one server share."""

    store: StoreAddress
    requires_tls: bool
    limits: Limits
    min_duration_ms: int | None
    credentials: Credentials
    login_secret: bytes
    identity: bytes
    started_s: float


class Update(msgspec.Struct, frozen=True):
    """The current state of the main process, and the counters of the other workers."""

    credentials: Credentials
    proposed: Credentials | None
    followers: list[FollowerReport]
    totals: dict[str, Counters]


class Report(msgspec.Struct, frozen=True):
    """The state of a worker.

    Attributes
    ----------
    heartbeat_s : float
        When its event loop last ran its periodic check.
    generation : int
        The generation of the credentials that it uses.
    examined : int
        The generation of the latest proposal that it has examined.
    objection : str
        Why it cannot use that proposal; empty if it can.
    """

    census: Census
    heartbeat_s: float
    generation: int
    examined: int
    objection: str


class Counts:
    """Two numbers for each worker, in a file that all processes map. Only that worker changes them.

    Attributes
    ----------
    admitted : memoryview
        The authenticated connections that it has.
    ended : memoryview
        The connections that it has received and closed.
    """

    BYTES_PER_WORKER = 16

    def __init__(self, descriptor: int) -> None:
        numbers = memoryview(mmap.mmap(descriptor, 0)).cast("q")
        self.admitted, self.ended = numbers[0::2], numbers[1::2]
