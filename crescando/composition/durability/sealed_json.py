"""A checksum for the small JSON files of a node, on whose content the other nodes rely during a recovery.

It is the object's last member, and covers the bytes before it. Files of earlier releases have none.
"""

from zlib import crc32

_MEMBER = b',"crc32":'


def sealed(data: bytes) -> bytes:
    """Add the checksum to an encoded JSON object."""
    body = data.removesuffix(b"}")
    return b"%b%b%d}" % (body, _MEMBER, crc32(body))


def is_intact(data: bytes) -> bool:
    """Return whether a file has the right checksum, or none."""
    body, member, _ = data.rpartition(_MEMBER)
    return not member or sealed(body + b"}") == data.rstrip()
