"""The write-ahead log, checkpoints and recovery.

In this package a *generation* is the set of files written between one start of a store and the next.

Entry point: `directory.DataDirectory`.
Reading order: format, catalog, logged_columns, entries, disk, log, manifest, row_files, checkpoint, lock,
local_disk, staged_loads, journal, stored_replica, gaps, recovery, directory. `upgrade` converts old formats.
"""
