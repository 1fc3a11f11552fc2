"""The server process and the launcher that starts a cluster of them.

Entry point: `node.Node`.
Reading order: clusterfile, node, lifecycle, launcher, health, doctor.
"""

from crescando._moved import old_names

__getattr__ = old_names(__name__)
