"""Starts a cluster whose nodes are run by some module.

Run it as ``python -m tests.cluster.nodes.torture.up FILE MODULE``.
"""

import signal
import sys

from crescando.cluster.nodes.clusterfile import read_cluster_file
from crescando.cluster.nodes.launch.launcher import Launcher
from tests.cluster.nodes.clusters import PATIENCE_S


def main() -> int:
    """Run the cluster until somebody ends it."""
    signal.signal(signal.SIGHUP, signal.SIG_DFL)  # The tests may run under nohup.
    launcher = Launcher(read_cluster_file(sys.argv[1]), module=sys.argv[2])
    with launcher.running():
        if launcher.wait_ready(PATIENCE_S):
            launcher.watch()
    return 0


if __name__ == "__main__":
    sys.exit(main())
