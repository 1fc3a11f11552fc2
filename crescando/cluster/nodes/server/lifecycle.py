"""Run a node in the main thread: signal handling, readiness reporting and the exit status.

``crescando up --node`` and the launcher's child processes call `make_node` and then `run_node`. To *hand
over* is to move rows that have no other replica before stopping; see `handover`.
"""

import signal
import threading
import time
from collections.abc import Callable
from dataclasses import replace
from pathlib import Path
from types import FrameType

from crescando.cluster.nodes.clusterfile import ClusterFile
from crescando.cluster.nodes.credentials import certificate_for
from crescando.cluster.nodes.discovery import survey
from crescando.cluster.nodes.recovery.startup import NodeRefusedError
from crescando.cluster.nodes.server.node import Node
from crescando.common.logs import get_logger
from crescando.composition.runtime.interpreter import tune_interpreter
from crescando.errors import CrescandoError
from crescando.process import LEFT
from crescando.transport.credentials import FileCredentials

_log = get_logger(__name__)

EXIT_OK, EXIT_FAILED, EXIT_STOPPED = 0, 2, 3
"""Exit statuses: stopped on request, failed to start, stopped by itself."""

EXIT_DATA_LOST = 4
"""Exit status of a node that stopped with the last copy of some rows."""

EXIT_REFUSED = 5
"""Exit status of a node that was replaced or removed, and must not be restarted."""

REPORT_S = 15.0
"""Interval at which a node logs why it is not ready."""

READY_S = 120.0
"""How long a node may take to reach the routers, which may wait for nodes on other hosts."""

STOP_TIMEOUT_S = 10.0
"""How long a node may take to stop before it is killed or kills itself."""

POLL_S = 0.05

RUNNING_POLL_S = 0.2
"""How often a running node, or its launcher, looks for a request to stop."""


def make_node(
    file: ClusterFile,
    name: str,
    *,
    founds: bool = False,
    replaces: bool = False,
    certificate: Path | str | None = None,
    compiles: bool = True,
) -> Node:
    """Create the named node. `certificate` overrides the file in the cluster's certificate directory."""
    entry = file.entry(name)
    path = certificate_for(file, entry) if certificate is None else certificate
    credentials = FileCredentials(path)
    if file.data_dir is not None and file.may_be_in_memory(entry.node):
        # A running cluster cannot become durable node by node.
        file = replace(file, data_dir=survey(file, credentials).file.data_dir)
    return Node(file, entry, credentials, founds=founds, replaces=replaces, compiles=compiles)


def run_node(
    node: Node,
    *,
    ready: Callable[[], object],
    failed: Callable[[str], object],
    waiting: Callable[[str], object] = lambda _: None,
    parent: threading.Event | None = None,
    ready_s: float = READY_S,
) -> int:
    """Run a node until it is signalled or stops by itself, and return its exit status.

    The first SIGTERM or SIGINT hands over any last replica and drains the node; a second one stops at once.
    Removal by an administrator also yields `EXIT_OK`.

    Parameters
    ----------
    ready : callable
        Called once, when it is safe to stop another node.
    failed : callable
        Called with the reason, if the node cannot start, stops by itself or loses rows.
    waiting : callable, optional
        Called every `REPORT_S` with the reason why the node is not ready, which is also logged.
    parent : threading.Event, optional
        Set when the whole cluster stops; nothing is handed over then.
    ready_s : float
        How long the node may take to reach the routers. Copying rows afterwards has no time limit.
    """
    signals: list[int] = []

    def on_signal(number: int, _: FrameType | None) -> None:
        signals.append(number)

    signal.signal(signal.SIGTERM, on_signal)
    signal.signal(signal.SIGINT, on_signal)

    is_cluster_stopping = (parent or threading.Event()).is_set

    def should_stop() -> bool:
        return bool(signals) or is_cluster_stopping()

    def is_hurried() -> bool:
        return len(signals) > 1 or is_cluster_stopping()

    report_at_s = time.monotonic() + REPORT_S

    def ends_wait() -> bool:
        nonlocal report_at_s
        if time.monotonic() > report_at_s and (reason := node.readiness()):
            report_at_s = time.monotonic() + REPORT_S
            _log.warning("%s is not ready: %s", node.me.node, reason)
            waiting(reason)
        return should_stop()

    obstacle = ""
    try:
        if node.me.role == "storage":
            tune_interpreter()  # Otherwise recovery keeps waiting for the thread that loads the kernels.
        node.start()
        if node.wait_ready(ready_s, ends_wait):
            tune_interpreter()
            if _await_readiness(node, ends_wait):
                ready()
        while not should_stop() and not node.ended.wait(RUNNING_POLL_S):
            pass
        if signals and not is_cluster_stopping():
            obstacle = node.hand_over(is_hurried)
            node.drain(is_hurried)
    except CrescandoError as error:
        failed(str(error))
        return EXIT_REFUSED if isinstance(error, NodeRefusedError) else EXIT_FAILED
    finally:
        # Read it first, because stopping sets a reason too.
        reason = node.reason
        node.stop()
    if obstacle and not is_cluster_stopping():
        failed(
            f"DATA LOST: stopped with the last copy of a key range, because {obstacle}; "
            "only a cluster with a data directory keeps rows across restarts"
        )
        return EXIT_DATA_LOST
    if should_stop():
        return EXIT_OK
    failed(reason)
    # A service manager must not restart a node that was removed from the cluster.
    return EXIT_OK if reason.startswith(LEFT) else EXIT_STOPPED


def _await_readiness(node: Node, should_stop: Callable[[], bool]) -> bool:
    """Wait without a deadline, because exiting would discard the rows copied so far."""
    while node.readiness():
        if should_stop() or node.ended.wait(POLL_S):
            return False
    return True
