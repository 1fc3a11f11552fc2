"""The child process that the launcher starts for each node.

Run it as ``python -m crescando.cluster.nodes FILE NAME …``.

It prints a JSON line on standard output when it waits, is ready or has failed. It stops on SIGTERM, and when
standard input closes, which means that the launcher has exited or is stopping the cluster.
"""

import argparse
import json
import logging
import math
import os
import sys
import threading
import time
from collections.abc import Sequence

from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.server.lifecycle import EXIT_FAILED, STOP_TIMEOUT_S, make_node, run_node
from crescando.common.logs import LINE_FORMAT
from crescando.errors import CrescandoError


def main(arguments: Sequence[str] | None = None) -> int:
    """Run one node and return the exit status from `run_node`."""
    parser = argparse.ArgumentParser(prog="python -m crescando.cluster.nodes")
    parser.add_argument("file", help="cluster file")
    parser.add_argument("name", help="node to run, such as s1")
    parser.add_argument("--found", action="store_true", help="found a cluster that has no data_dir")
    parser.add_argument("--replace", action="store_true", help="take the name of a replaced or removed node")
    parser.add_argument("--certificate", required=True, help="PEM file with the node's key and certificate")
    parser.add_argument("--without", nargs="*", default=(), help="nodes that recovery does not wait for")
    parser.add_argument("--accept-loss", action="store_true", help="recover although writes may be missing")
    parsed = parser.parse_args(arguments)
    logging.basicConfig(
        level=logging.WARNING, stream=sys.stderr, format=LINE_FORMAT.replace(" ", f" {parsed.name}: ", 1)
    )
    try:
        node = make_node(
            read_cluster_file(parsed.file).giving_up(parsed.without, accepts_loss=parsed.accept_loss),
            parsed.name,
            founds=parsed.found,
            replaces=parsed.replace,
            certificate=parsed.certificate,
            compiles=False,
        )
    except CrescandoError as error:
        _print_status(failed=str(error))
        return EXIT_FAILED
    return run_node(
        node,
        ready=lambda: _print_status(ready=str(node.me)),
        failed=lambda why: _print_status(failed=why),
        waiting=lambda why: _print_status(waiting=why),
        parent=_watch_parent(),
        ready_s=math.inf,  # The launcher has the deadline, if there is one.
    )


def _watch_parent() -> threading.Event:
    """Return an event that is set when standard input closes; force an exit `STOP_TIMEOUT_S` later."""
    gone = threading.Event()

    def wait() -> None:
        # Not sys.stdin, whose lock must not be held during interpreter shutdown.
        while os.read(0, 4096):
            pass
        gone.set()
        time.sleep(STOP_TIMEOUT_S)
        os._exit(EXIT_FAILED)

    threading.Thread(target=wait, name="crescando-parent", daemon=True).start()
    return gone


def _print_status(**line: str) -> None:
    print(json.dumps(line), flush=True)


if __name__ == "__main__":
    raise SystemExit(main())
