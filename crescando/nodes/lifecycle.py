"""A node from its beginning to its end, in the main thread of a process: signals, and an exit status."""

from __future__ import annotations

import logging
import signal
import threading
import time
from collections.abc import Callable
from pathlib import Path
from types import FrameType

from crescando.errors import CrescandoError
from crescando.nodes.clusterfile import ClusterFile
from crescando.nodes.files import certificate_for
from crescando.nodes.node import Node
from crescando.roles.membership import LEFT
from crescando.runtime.interpreter import tune_interpreter
from crescando.transport.credentials import FileCredentials

_log = logging.getLogger(__name__)

ENDED, FAILED, STOPPED = 0, 2, 3
"""Exit statuses: somebody ended the node; it could not begin; its process stopped by itself."""

LOST = 4
"""Exit status of a node that stopped with the last copy of some rows."""

REPORT_S = 30.0
"""Interval at which a node logs why it is not ready."""

READY_S = 120.0
"""How long a node may take to reach the routers, which may wait for nodes on other hosts."""

END_S = 10.0
"""How long a node may take to end before it is killed, or kills itself."""

LOOK_S = 0.05


def make_node(
    file: ClusterFile,
    name: str,
    incarnation: int,
    *,
    certificate: Path | str | None = None,
    compiles: bool = True,
) -> Node:
    """Make the node of one process of a cluster file.

    Parameters
    ----------
    file : ClusterFile
    name : str
        The process's.
    incarnation : int
        Which life of it.
    certificate : path, optional
        Its file, if not the one in the cluster file's folder.
    compiles : bool
        See `Node`.
    """
    seat = file.seat(name)
    path = certificate_for(file, seat) if certificate is None else certificate
    return Node(file, seat, FileCredentials(path), incarnation=incarnation, compiles=compiles)


def run_node(
    node: Node,
    *,
    ready: Callable[[], object],
    failed: Callable[[str], object],
    parent: threading.Event | None = None,
    ready_s: float = READY_S,
) -> int:
    """Run a node until it is signalled or stops by itself.

    The first SIGTERM or SIGINT hands over any last copy before stopping; a second one stops at once.

    Parameters
    ----------
    node : Node
    ready : callable
        Called once, when it is safe to stop another node.
    failed : callable
        Called with the reason, if it cannot start, stops by itself or loses rows.
    parent : threading.Event, optional
        Set when the whole cluster stops; nothing is handed over then.
    ready_s : float
        How long it may take to reach the routers. Copying rows afterwards has no time limit.

    Returns
    -------
    int
        `ENDED`, also if an administrator removed it from the cluster; `FAILED`, `STOPPED` or `LOST`.
    """
    signals: list[int] = []

    def tell(number: int, _: FrameType | None) -> None:
        signals.append(number)

    signal.signal(signal.SIGTERM, tell)
    signal.signal(signal.SIGINT, tell)

    is_cluster_stopping = (parent or threading.Event()).is_set

    def is_over() -> bool:
        return bool(signals) or is_cluster_stopping()

    obstacle = ""
    try:
        node.start()
        if node.wait_ready(ready_s, is_over):
            tune_interpreter()
            if _await_readiness(node, is_over):
                ready()
        while not is_over() and not node.ended.is_set():
            time.sleep(LOOK_S)
        if signals and not is_cluster_stopping():
            obstacle = node.hand_over(lambda: len(signals) > 1 or is_cluster_stopping())
    except CrescandoError as error:
        failed(str(error))
        return FAILED
    finally:
        # Read before the end, which is a reason too.
        reason = node.reason
        node.stop()
    if obstacle and not is_cluster_stopping():
        failed(
            f"DATA LOST: stopped with the last copy of a key range, because {obstacle}; "
            "set cluster.data_dir to keep rows across restarts"
        )
        return LOST
    if is_over():
        return ENDED
    failed(reason)
    # Whoever starts nodes again is not to start this one.
    return ENDED if reason.startswith(LEFT) else STOPPED


def _await_readiness(node: Node, is_over: Callable[[], bool]) -> bool:
    """Wait without a deadline, because exiting would discard the rows copied so far."""
    report_at_s = time.monotonic() + REPORT_S
    while reason := node.readiness():
        if is_over() or node.ended.wait(LOOK_S):
            return False
        if time.monotonic() > report_at_s:
            report_at_s = time.monotonic() + REPORT_S
            _log.warning("%s is not ready: %s", node.me, reason)
    return True
