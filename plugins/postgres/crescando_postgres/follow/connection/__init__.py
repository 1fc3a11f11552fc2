"""Connections to the source, its replication slot, and the streaming replication protocol.

Start with `stream`, which receives the messages that `pgoutput` decodes. `driver` wraps libpq.
"""
