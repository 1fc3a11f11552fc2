"""Send a Config as its difference from one that the receiver has. A large catalog takes megabytes.

Both sides keep the latest few encodings by digest. A request names the digest of the client's latest, and
the leader replies with the whole Config unless it still has that one. The difference compares bytes, so it
works for every routing plug-in.
"""

from hashlib import sha256

import msgspec
import numpy as np

KEPT = 8
"""The number of encodings that a history keeps."""

SHORT_BYTES = 1 << 11
"""A shorter encoding is always sent whole."""

_ANCHOR_BYTES = 64
"""The shortest run of bytes that a difference copies from its base."""

_MISSES_MAX = 256
"""Each search that finds nothing scans the whole base. After so many, the remaining bytes are sent."""

_Piece = tuple[int, int] | bytes
"""The start and the end of some bytes of the base, or new bytes."""

_PIECES = msgspec.msgpack.Decoder(list[_Piece])


class ConfigHistory:
    """Recent encodings of the Config. `latest` is the digest of the last that was added, if any."""

    def __init__(self) -> None:
        self.latest = b""
        self._encodings: dict[bytes, bytes] = {}
        """By digest, from the least recently used."""

    def add(self, config: bytes) -> None:
        """Keep an encoding, unless it is short."""
        if len(config) < SHORT_BYTES:
            return
        if self.use(self.latest) != config:
            self.latest = sha256(config).digest()
            self._encodings[self.latest] = self.use(self.latest) or config
        if len(self._encodings) > KEPT:
            del self._encodings[next(iter(self._encodings))]

    def use(self, digest: bytes) -> bytes | None:
        """Return the encoding with a digest if it is known, and keep it longer."""
        if (config := self._encodings.pop(digest, None)) is not None:
            self._encodings[digest] = config
        return config

    def shortened(self, config: bytes, known: bytes) -> tuple[bytes, bytes]:
        """Return `ConfigState.config` and `ConfigState.base` for a receiver that has the digest `known`."""
        base = self.use(known)
        self.add(config)
        return (config, b"") if base is None or not config else (difference(base, config), known)

    def restored(self, received: bytes, base: bytes) -> bytes | None:
        """Undo `shortened`. Return None if the base has been forgotten since the request."""
        if base:
            if (old := self.use(base)) is None:
                return None
            received = patched(old, received)
        self.add(received)
        return received


def difference(base: bytes, new: bytes) -> bytes:
    """Return what `patched` needs to turn `base` into `new`."""
    pieces: list[_Piece] = []
    at = in_base = n_misses = 0
    while at < len(new) and n_misses < _MISSES_MAX:
        anchor = new[at : at + _ANCHOR_BYTES]
        # Tables resemble each other, so the nearest occurrence is the most likely to continue.
        if (found := base.find(anchor, in_base)) < 0 and (found := base.find(anchor)) < 0:
            pieces.append(anchor)
            at, n_misses = at + len(anchor), n_misses + 1
        else:
            n_equal = _common_length(memoryview(base)[found:], memoryview(new)[at:])
            pieces.append((found, found + n_equal))
            at, in_base = at + n_equal, found + n_equal
    return msgspec.msgpack.encode([*pieces, new[at:]])


def patched(base: bytes, changes: bytes) -> bytes:
    """Apply the result of `difference`."""
    return b"".join(x if isinstance(x, bytes) else base[x[0] : x[1]] for x in _PIECES.decode(changes))


def _common_length(first: memoryview, second: memoryview) -> int:
    """Return the length of the common prefix, in time that is proportional to it."""
    start, step, end = 0, 1 << 10, min(len(first), len(second))
    while start < end:
        stop = min(start + step, end)
        differs = np.frombuffer(first[start:stop], np.uint8) != np.frombuffer(second[start:stop], np.uint8)
        if differs.any():
            return start + int(differs.argmax())
        start, step = stop, 2 * step
    return end
