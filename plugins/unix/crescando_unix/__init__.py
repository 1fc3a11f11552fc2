"""A crescando transport over Unix-domain sockets, for a cluster on one Linux host."""

from crescando_unix.transport import UnixTransport

__all__ = ["UnixTransport"]
