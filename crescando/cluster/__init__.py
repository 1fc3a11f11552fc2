"""Opening an embedded store, connecting to a remote one, and operating a cluster.

- `session` has the objects that `open` and `connect` return.
- `nodes` runs a cluster as operating-system processes.
- `administration` plans moves and reports the status, and `dashboard` shows it.
- `backups` copies a store through a session.

Entry point: `embedded.open` and `remote.connect`.
Reading order: embedded, local_sessions, router_group, standbys, closing, fork_server, remote, served, shared.
"""
