"""A reliable FIFO link to one peer across connections, which also detects its failure.

Packets are numbered, kept until acknowledged, and sent again on a new connection. A silent peer is suspected
after a timeout that grows with each false suspicion. `Member` has one `Link` per peer.
"""

from collections import deque
from itertools import islice

import msgspec

from crescando_groups.settings import Settings

FRAME_BYTES = 1 << 20
"""A frame takes no further packet once it has this size."""

FLIGHT_BYTES = 16 << 20
"""Unacknowledged bytes on one connection at which sending waits; well below the transport's queue limit."""

Packet = tuple[int, bytes]
"""A channel number and an encoded value."""


class Frame(msgspec.Struct, array_like=True, omit_defaults=True, gc=False):
    """Everything for one peer in one turn; a frame without packets is a heartbeat.

    Attributes
    ----------
    received : int
        The number of reliable packets received so far.
    first : int
        The number of reliable packets that precede `reliable`.
    reliable, unreliable : list of Packet
        Packets that are retransmitted after a reconnection, and those that are not.
    incarnation : int
        The sender's incarnation, in the first frame of a connection.
    expels : bool
        Whether the receiver must stop, because packets for it were discarded.
    """

    received: int
    first: int = 0
    reliable: list[Packet] = []
    unreliable: list[Packet] = []
    incarnation: int = 0
    expels: bool = False


class Link:
    """This member's end of a link.

    Attributes
    ----------
    is_trusted : bool
        The output of an eventually perfect failure detector.
    is_down : bool
        Whether the peer is excluded forever.
    n_bytes : int
        The size of the unacknowledged packets.
    """

    def __init__(self, settings: Settings, incarnation: int, now_s: float) -> None:
        self.is_connected = self.is_down = False
        self.is_trusted = True
        self.n_bytes = 0
        self._settings, self._incarnation, self._peer_incarnation = settings, incarnation, 0
        self._unacknowledged: deque[Packet] = deque()
        self._unreliable: list[Packet] = []
        self._acknowledged = self._sent = self._received = 0
        self._flight_bytes = self._unreported_bytes = 0
        self._is_new = False  # Whether the connection's first frame is still due.
        self._heard_s, self._timeout_s, self._heartbeat_at_s = now_s, settings.suspicion_s, now_s

    def put(self, packet: Packet, is_reliable: bool) -> None:
        """Queue a packet."""
        if self.is_down:
            return
        if is_reliable:
            self._unacknowledged.append(packet)
            self.n_bytes += _size(packet)
        elif self.is_connected:
            self._unreliable.append(packet)

    def set_connected(self, is_connected: bool) -> None:
        """Begin or end a connection; a new one repeats all unacknowledged packets."""
        self.is_connected = self._is_new = is_connected
        self._sent, self._flight_bytes, self._unreliable = self._acknowledged, 0, []

    def expel(self) -> None:
        """Discard the backlog and ignore the peer from now on."""
        self.is_down, self.is_trusted, self.n_bytes = True, False, 0
        self._unacknowledged.clear()
        self._unreliable.clear()

    def admits(self, frame: Frame) -> bool:
        """Return whether to accept a frame. A restarted sender has lost its state and is expelled."""
        self._peer_incarnation = self._peer_incarnation or frame.incarnation
        if frame.incarnation not in (0, self._peer_incarnation):
            self.expel()
        return not self.is_down

    def receive(self, frame: Frame, now_s: float) -> list[Packet]:
        """Return an admitted frame's new packets; raise `ValueError` if its numbers are impossible."""
        if frame.first > self._received or frame.received > self._acknowledged + len(self._unacknowledged):
            raise ValueError("the frame skips packets or acknowledges unsent ones")
        if not self.is_trusted:
            self._timeout_s += self._settings.heartbeat_s
        self.is_trusted, self._heard_s = True, now_s
        while self._acknowledged < frame.received:
            size = _size(self._unacknowledged.popleft())
            self.n_bytes -= size
            self._flight_bytes -= size if self._acknowledged < self._sent else 0
            self._acknowledged += 1
        self._sent = max(self._sent, self._acknowledged)
        new = frame.reliable[self._received - frame.first :]
        self._received += len(new)
        self._unreported_bytes += sum(map(_size, new))
        return new + frame.unreliable

    def on_progress(self, now_s: float) -> None:
        """Restart the timeout, because frames may be waiting behind a long message."""
        self._heard_s = now_s

    def check(self, now_s: float) -> bool:
        """Suspect a silent peer; return whether that happened now."""
        if self.is_trusted and now_s >= self._heard_s + self._timeout_s:
            self.is_trusted = False
            return True
        return False

    def frames(self, now_s: float, with_heartbeat: bool) -> list[Frame]:
        """Return the frames that are due. `with_heartbeat` adds one on an idle connection."""
        frames: list[Frame] = []
        if not self.is_connected:
            return frames
        is_due = (
            self._is_new
            or self._unreported_bytes > FRAME_BYTES
            or (with_heartbeat and now_s >= self._heartbeat_at_s)
        )
        while is_due or self._unreliable or self._can_transmit():
            frame = Frame(self._received, unreliable=self._unreliable, expels=self.is_down)
            if self._can_transmit():
                frame.first, limit = self._sent, self._flight_bytes + FRAME_BYTES
                for packet in islice(self._unacknowledged, self._sent - self._acknowledged, None):
                    frame.reliable.append(packet)
                    self._flight_bytes += _size(packet)
                    if self._flight_bytes >= limit:
                        break
                self._sent += len(frame.reliable)
            if self._is_new:
                frame.incarnation = self._incarnation
            frames.append(frame)
            is_due = self._is_new = False
            self._unreliable, self._unreported_bytes = [], 0
            self._heartbeat_at_s = now_s + self._settings.heartbeat_s / 2
        return frames

    def _can_transmit(self) -> bool:
        is_unsent = self._sent - self._acknowledged < len(self._unacknowledged)
        return is_unsent and self._flight_bytes < FLIGHT_BYTES


def _size(packet: Packet) -> int:
    return len(packet[1]) + 128  # The overhead in memory, so that tiny packets are bounded too.
