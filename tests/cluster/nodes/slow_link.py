"""A relay on loopback whose connections share one rate in each direction, like a host's uplink."""

import socket
import threading
import time
from contextlib import suppress

READ_BYTES = 16_384
BURST_S = 0.02
"""Credit that makes up for a thread that slept too long."""


class SlowLink:
    """`bytes_per_s` may change, and None means unlimited. `n_bytes` counts both directions."""

    def __init__(self):
        self.bytes_per_s, self.n_bytes = None, 0
        self._listeners = {}
        self._busy_until_s = {"up": 0.0, "down": 0.0}
        self._lock = threading.Lock()

    def address_for(self, target):
        """Return an address that leads to `target` across this link."""
        if target not in self._listeners:
            self._listeners[target] = socket.create_server(("127.0.0.1", 0))
            threading.Thread(target=self._accept, args=(target,), daemon=True).start()
        return self._listeners[target].getsockname()

    def close(self):
        for listener in self._listeners.values():
            with listener, suppress(OSError):
                listener.shutdown(socket.SHUT_RDWR)

    def _accept(self, target):
        with suppress(OSError):
            while True:
                near, _ = self._listeners[target].accept()
                threading.Thread(target=self._relay, args=(near, target), daemon=True).start()

    def _relay(self, near, target):
        with suppress(OSError), near, socket.create_connection(target) as far:
            down = threading.Thread(target=self._copy, args=(far, near, "down"), daemon=True)
            down.start()
            self._copy(near, far, "up")
            down.join()

    def _copy(self, source, target, direction):
        with suppress(OSError):
            target.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
            while data := source.recv(READ_BYTES):
                if (delay_s := self._reserve(direction, len(data))) > 0:
                    time.sleep(delay_s)
                target.sendall(data)
        with suppress(OSError):
            target.shutdown(socket.SHUT_RDWR)

    def _reserve(self, direction, n_bytes):
        """Count some bytes, and return the time until they have crossed."""
        with self._lock:
            self.n_bytes += n_bytes
            if (bytes_per_s := self.bytes_per_s) is None:
                return 0.0
            now_s = time.monotonic()
            start_s = max(self._busy_until_s[direction], now_s - BURST_S)
            self._busy_until_s[direction] = start_s + n_bytes / bytes_per_s
            return self._busy_until_s[direction] - now_s
