"""Conformance suites for implementations of the layer interfaces.

Entry point: `check_config` and `check_broadcast`.
Reading order: rules, config, broadcast, multicast.
"""

from crescando.testing.conformance.broadcast import BroadcastSubject, check_broadcast
from crescando.testing.conformance.config import ConfigReport, check_config
from crescando.testing.conformance.endpoint import ReadWords
from crescando.testing.conformance.messages import draw_message
from crescando.testing.conformance.multicast import MulticastSubject, check_multicast
from crescando.testing.conformance.rules import ConformanceError

__all__ = [
    "BroadcastSubject",
    "ConfigReport",
    "ConformanceError",
    "MulticastSubject",
    "ReadWords",
    "check_broadcast",
    "check_config",
    "check_multicast",
    "draw_message",
]
