"""The state machines of clients, storage processes and supervisors. They perform no I/O.

`protocol` has the messages that they exchange.

Entry point: `client`, `storage` and `supervisor`.
Reading order: limits, membership, then each role; the router is in crescando.routing.ecast.
"""
