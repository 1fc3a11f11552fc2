"""Quasi-reliable FIFO channels between named processes.

Entry point: `base.Transport`.
Reading order: base, inprocess, then sockets with framing, handshake and tls; simulated injects faults.
"""

from crescando.transport.base import Channel, Endpoint, Transport

__all__ = ["Channel", "Endpoint", "Transport"]
