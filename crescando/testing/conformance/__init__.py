"""Conformance suites for implementations of the layer interfaces.

Entry point: the ``check_*`` function of each layer.
Reading order: rules, config, broadcast, multicast.
"""

from crescando.testing.conformance.broadcast import BroadcastSubject, check_broadcast
from crescando.testing.conformance.config import ConfigReport, check_config
from crescando.testing.conformance.endpoint import ReadWords
from crescando.testing.conformance.engine import check_engine
from crescando.testing.conformance.messages import draw_message
from crescando.testing.conformance.multicast import MulticastSubject, check_multicast
from crescando.testing.conformance.partitioner import check_partitioner
from crescando.testing.conformance.rules import ConformanceError
from crescando.testing.conformance.transport import check_transport

__all__ = [
    "BroadcastSubject",
    "ConfigReport",
    "ConformanceError",
    "MulticastSubject",
    "ReadWords",
    "check_broadcast",
    "check_config",
    "check_engine",
    "check_multicast",
    "check_partitioner",
    "check_transport",
    "draw_message",
]
