"""Opening an embedded store and connecting to a remote one.

Entry point: `embedded.open` and `remote.connect`.
Reading order: embedded, local_sessions, router_group, standbys, closing, fork_server, remote, served, shared.
"""
