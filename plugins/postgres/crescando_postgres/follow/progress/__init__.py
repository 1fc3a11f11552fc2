"""The state of the followed tables: their lag, their problems, and their claims on memory.

The follower's threads write to the `tracker`. Servers consult the `gate` before they read a followed table,
even if they run no follower, so this package must be importable without psycopg.
"""
