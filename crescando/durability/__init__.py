"""The write-ahead log, checkpoints and recovery.

Entry point: `directory.DataDirectory`.
Reading order: format, disk, log, checkpoint, journal, recovery, directory.
"""
