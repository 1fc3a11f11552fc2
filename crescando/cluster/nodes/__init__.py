"""Run a cluster as operating-system processes (*nodes*), configured by a cluster file.

Entry point: `server.node.Node`.

Reading order: clusterfile, discovery, then the subpackages server, launch, monitor and recovery. `launch`
imports `server`, which imports `monitor` and `recovery`; all of them use the modules at this level.
"""
