"""One server in several processes, for ``--processes``.

The main process holds the listening sockets and any embedded store or follower, and serves no sessions. It
passes each new connection to the worker that has the fewest. A worker is an ordinary `Server` with a client
of the store, so locks, catalog changes and cancel requests work as they do between the servers of a cluster.

Reading order: messages, access, supervisor, child, worker.
"""
